"""Revokes certificates, keeps their inventory, and recovers a lost administrator.

An operator names a file, a serial number or a principal, and then believes that the thief is out. So the
revocations must cover all that was named, and what cannot be settled needs `force`. Tokens, grants and other
access that a revocation leaves are listed in its report. Begin with `resolution.py`, then `use_cases.py`.
"""
