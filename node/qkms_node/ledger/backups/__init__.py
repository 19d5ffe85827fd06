"""What the ledger knows of the backups that nodes have made."""
