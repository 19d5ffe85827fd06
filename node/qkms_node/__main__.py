"""Runs `qkms-node` as `python -m qkms_node`."""

from qkms_node.cli.main import main

if __name__ == "__main__":
    main()
