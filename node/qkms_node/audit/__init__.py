"""The audit files of a node: the hash chains of calls and of mutations, and their archive."""
