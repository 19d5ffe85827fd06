"""A simulated KME: ETSI GS QKD 014 and SKIP for SAEs, decoy-state BB84 links to other KMEs.

From top to bottom: `process` assembles a KME; `api` serves administrators and peers; `delivery` supplies SAEs;
`network` relays keys; `link` produces them; `store` keeps them; `config` and `messages` define files and the wire.
"""
