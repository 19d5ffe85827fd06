"""The option `--batch`: `lines` reads and writes its JSON lines, and `runner` sends them in batches."""
