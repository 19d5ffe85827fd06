"""Simulation of the whole cluster: nodes, KMEs, SDK and operators in one thread, in virtual time."""
