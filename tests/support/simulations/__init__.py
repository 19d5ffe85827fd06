"""Steers a whole simulated cluster in virtual time."""
