"""Records the intended members of the cluster, their join tokens, and the cluster version.

The records state the operator's intent, and the leader makes Raft's configuration follow them. Members may run
different releases, and one that met an unknown command would stop. So a command is proposed only once the cluster
version, which never falls, says that all can read it. Begin with `rules.py`, then `cluster_version.py`.
"""
