"""What many records cost: `bench-capacity`, `bench-keys` and `bench-policies`, each in the module of its name."""
