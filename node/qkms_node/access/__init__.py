"""Decides who a caller is, and what it may do.

Every protocol must get the same decision, and the order of rules must not matter. So one policy decides: what no
rule or grant allows is denied, and a deny beats every allow. There are two exceptions: an admin may always manage
access, and a client may log in, renew its credentials and find the nodes unless a rule denies it.
Begin with `policy.py`, then `guard.py`.
"""
