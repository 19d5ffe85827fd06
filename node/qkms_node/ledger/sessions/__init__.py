"""Keys that two parties share: sessions between services, and keys for encryptors (SAEs).

The parties may call different nodes, so they meet in the ledger. A session stores only public values, and refuses
a second, different offer or answer. A key for encryptors is erased in the log entry of its last collection, so
that no node can deliver it again. Begin with `rules.py` for sessions, or `sae_keys.py`.
"""
