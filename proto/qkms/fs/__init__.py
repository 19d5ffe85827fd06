"""Files and folders: atomic writes, locks, paths, and files that hold secrets."""
