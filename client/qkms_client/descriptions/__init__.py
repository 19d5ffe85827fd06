"""Describes records in words, so that the `qkms` command and the console say the same."""
