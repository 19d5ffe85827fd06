"""Learns which nodes share a site and which QKD links work, so that a root finds its route.

What decides a root's grade, the sites and links, is recorded in the ledger. What changes by the second, such as
the state of a link, travels in notes between the nodes. A note may be lost or outdated, so it is sent again, and
can never move a node into another site. Begin with `attachment.py`, then `reports.py`.
"""
