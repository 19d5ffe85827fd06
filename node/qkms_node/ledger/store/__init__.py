"""How the state is held and saved: copy-on-write tables, and snapshots."""
