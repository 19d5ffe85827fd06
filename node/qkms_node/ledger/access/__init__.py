"""Records who may do what, and what was done: policies, roles, tenants, grants, tokens and mutations.

Nodes cache their access decisions, so every change of a policy, role or grant raises `access_revision`, which
drops those caches. The audit record of a mutation is written in the same log entry as its effect, so no crash can
leave one without the other. Begin with `rules.py`, then `audit.py`.
"""
