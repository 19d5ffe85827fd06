"""Keeps the ledger's time, and brings it back after the clocks were ahead.

Rules have no clock, so all their time comes from the log entries. If that time could not go back, nothing would
expire until the clocks had caught up. But the step back may be the mistake, so it never shrinks a revocation or
shortens the grace period of a destruction. Begin with `rules.py`; a new time field needs an entry in
`stored_times.py`.
"""
