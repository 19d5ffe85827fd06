"""Types, settings and file operations that all parts of consensus share."""
