"""gRPC without sockets: what grpcio offers to the node's handlers and to the SDK, over the simulated network."""
