"""Validates the fields of requests, and converts records to messages."""
