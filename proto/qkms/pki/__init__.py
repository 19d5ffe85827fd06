"""X.509 certificates: the CA, signing requests, renewal, and PEM files."""
