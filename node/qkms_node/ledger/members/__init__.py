"""The members of the cluster, their join tokens, and the cluster version."""
