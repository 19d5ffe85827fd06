"""Runs the work that no caller asks for, such as seeding roots and rewrapping keys.

Such work outlasts crashes and changes of the leader. So each pass finds what is due from the present state, and
every step is idempotent: waking too often or failing half-way is harmless. A failure shows in the status, and is
retried. Begin with `loop.py`, then `tasks.py`. `supervisor.py` restarts this loop and the node's others.
"""
