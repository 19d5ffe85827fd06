"""Finds the ways in which an update of a record widens access, for the commands and for setup files. Pure."""
