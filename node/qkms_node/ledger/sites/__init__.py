"""Records the sites, the QKD links between them, the witnesses and the root policy.

Every leader must judge a root's route alike, so the topology is in the ledger instead of each node's
configuration. Within a site the root travels without QKD. So two nodes share a site only if the operator or their
KMEs say so, and every doubt separates them. Begin with `topology.py`.
"""
