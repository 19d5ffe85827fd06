"""A node's certificate: its files, its signing requests, and the CA at nodes that sign."""
