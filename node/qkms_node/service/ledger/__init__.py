"""The running node's ledger: applies commands, proposes them, and keeps reads fresh."""
