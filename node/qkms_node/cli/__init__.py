"""The `qkms-node` command line: one module for each command.

Some work must happen on the node's own machine: setting it up, and repairs when no quorum or no administrator is
left. Only this layer may end the process, because the same node also runs inside other programs.
Begin with `main.py`, then `serve.py`.
"""
