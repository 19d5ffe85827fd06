"""Keys and their versions: commands, records, and the rules of their life cycle."""
