"""In-memory ledgers, with short forms of their commands."""
