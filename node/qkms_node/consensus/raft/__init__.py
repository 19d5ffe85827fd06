"""The Raft protocol: elections, replication, reads, membership changes and log compaction."""
