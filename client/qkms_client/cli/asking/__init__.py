"""The questions before a change that is dangerous, widens access, or has a surprisingly short period.

Begin with `confirmation`.
"""
