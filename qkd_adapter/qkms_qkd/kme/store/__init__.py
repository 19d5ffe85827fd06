"""The key store of a KME: an SQLite database of wrapped keys, used from one thread."""
