"""What many clients cost: `bench-logins` and `bench-services`, each in the module of its name."""
