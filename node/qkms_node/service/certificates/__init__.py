"""Use cases of certificates: revoking them, the inventory, and recovering a lost administrator."""
