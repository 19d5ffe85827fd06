"""The QKD layer of a simulated cluster: real KMEs and real links of nodes, on a simulated network."""
