"""The endurance run: long, ordinary use of a cluster in which no process is killed, so that state can pile up.

It finds what short tests and the simulation miss: races on real sockets, leaks, and code that runs only after many
connections. Begin with `run.py`.
"""
