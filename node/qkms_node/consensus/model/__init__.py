"""The types, settings and file operations that all parts of consensus share.

The engine must be replaceable, so nothing here depends on PySyncObj. `replica.py` has the promises on which the
node relies, above all that a proposal which is reported as not committed never takes effect. Begin there, then
read `messages.py`.
"""
