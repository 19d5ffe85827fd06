"""Generates requests for a node of release 0.1.0 and one of today, and reduces responses to comparable facts."""
