"""Records which certificates are revoked, and which ones the cluster has seen.

Shutting out a thief must always work. So revocations have no limit and do not expire, and checking a certificate
takes a few look-ups however many there are. The inventory does have a limit, but nobody can push out another's
certificate by filling it. Begin with `matching.py`, then `revocations.py`.
"""
