"""The gRPC channels of a client. Begin with `connections`."""
