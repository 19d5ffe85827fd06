"""Opens links as configured, and adapts them to sites with several KMEs and to vendors' quirks."""
