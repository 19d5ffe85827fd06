"""Turns the samples of QKD links into figures and alarms, and keeps their history.

An eavesdropper shows as a QBER above the link's baseline, so the baseline must not learn from one. It is frozen
during an alarm, and the link supplies no keys meanwhile, also across a restart.
Begin with `link_view.py`, then `monitor.py`.
"""
