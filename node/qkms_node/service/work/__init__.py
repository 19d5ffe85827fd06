"""Runs slow cryptography and file reads away from the event loop.

One slow signature or RSA key would stall every other call, and Raft's heartbeats too. So such work runs in threads
or worker processes. Principals get equal shares of it, each within a budget, so that no caller can starve another.
Begin with `queue.py`, then `waiting.py`.
"""
