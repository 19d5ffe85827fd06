"""QKD links and the services that use them, in memory."""
