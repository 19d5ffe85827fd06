"""Shows operators what a node does: metrics, health and traces.

Whoever collects these is trusted less than the cluster. So no label or span names a key or a caller, which also
bounds the number of series. This layer only reports: no decision of the node depends on it.
Begin with `metrics.py`.
"""
