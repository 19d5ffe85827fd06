"""The `qkms-node` command line: one module for each command."""
