"""Delivers a call to a node. Read `flow` first, then `members.node`, and then `calls.call`.

Each of these layers imports only later ones. `sender` chooses a node's port, `dialler` connects, and
`base_client` follows the profile. `calls` has the attempts, `identity` the certificates, `channels` the gRPC
channels, and `members` a record for each node. `failures`, `process`, `flow` and `methods` are the base.
"""
