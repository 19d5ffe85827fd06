"""KMEs for tests of the QKD adapter: real processes, scripted servers, and their certificates."""
