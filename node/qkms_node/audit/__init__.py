"""Stores a node's audit records, as one hash chain of calls and one of mutations.

A use of a key must leave a trace even if the node crashes right afterwards. So a call's record is on disk before
the call is answered, and one fsync serves many calls. If the disk fails, the node refuses calls, or counts the
lost records if it is configured to go on. Begin with `call_log.py`; `service.audit` reads and verifies the files.
"""
