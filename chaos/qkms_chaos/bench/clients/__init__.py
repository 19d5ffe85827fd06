"""What it costs to admit many clients: `bench-logins` and `bench-handshakes`, each in the module of its name."""
