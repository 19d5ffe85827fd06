"""Which nodes the cluster has, and which of them gets the next call. Begin with `node`."""
