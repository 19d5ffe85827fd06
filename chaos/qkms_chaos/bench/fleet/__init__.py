"""`bench-services`: what a fleet of services with the real SDK costs a cluster, and whether it recovers with it.

One machine cannot run thousands of real clients. So each node gets only a share of a core, and hundreds of
services load it as thousands would load a whole one. The services' users never wait for each other, so a slow
cluster does not lower the demand. Begin with `run.py`.
"""
