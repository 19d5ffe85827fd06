"""Presents keys as KMIP objects, with their names, attributes and states.

A database keeps only an object's identifier, and expects the same bytes for it for ever. So an object is always
the first version of its key. A database also needs its key to start, so reads work for a while without a quorum;
but only a quorum may say that an object does not exist. Begin with `objects.py`, then `reads.py`.
"""
