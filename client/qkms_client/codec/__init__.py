"""Validates requests, and converts between the SDK's records and protocol messages."""
