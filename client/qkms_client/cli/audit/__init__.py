"""Exports, prints and follows audit records as they arrive, so that a log of any length fits in memory."""
