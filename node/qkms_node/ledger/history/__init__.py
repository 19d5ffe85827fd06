"""Histories: new starts of the ledger after changes were lost."""
