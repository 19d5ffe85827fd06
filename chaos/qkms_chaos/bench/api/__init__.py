"""What a call costs: `bench-api` next to Vault or OpenBao, and `bench-learners`. Begin with `command.py`."""
