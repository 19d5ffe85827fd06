"""Surroundings for tests of the SDK and its programs: scripted nodes, sessions, statuses and a browser."""
