"""KMIP 1.0 to 2.1: the protocol of databases, storage systems and hypervisors."""
