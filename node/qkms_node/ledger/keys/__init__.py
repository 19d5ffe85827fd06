"""Keys and their versions: commands, records, and the rules of their life cycle.

A wrong step here loses data, or revives a compromised key, whichever protocol asked for it. So a version changes
its state only as `transitions.py` allows, unless it is recovered from a backup, and a rule checks all its
conditions before it changes anything. `usage.py` decides what each state may be used for.
Begin with `transitions.py`, then `rules.py`.
"""
