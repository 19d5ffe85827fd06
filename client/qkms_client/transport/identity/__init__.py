"""The client's certificate, from files or from a login, and its renewal. Begin with `credentials`."""
