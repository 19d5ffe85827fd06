"""Checks that each end of a session makes itself, without trusting the cluster."""
