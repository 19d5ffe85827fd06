"""The one path of every request, and the operations that run on it.

Limits, authorization and audit must be the same in every protocol, and a handler must not be able to forget them.
So each operation declares its actions, and the pipeline releases a result only if the guard has allowed one of
them. It also writes the call's audit record before it responds. Begin with `pipeline.py`, then `operations.py`.
"""
