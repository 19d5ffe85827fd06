"""What replication costs: `bench-consensus` next to etcd, and `bench-snapshots`. Begin with `command.py`."""
