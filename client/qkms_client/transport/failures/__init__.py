"""What a failed attempt means: its typed error, and whether to try again. Begin with `status`."""
