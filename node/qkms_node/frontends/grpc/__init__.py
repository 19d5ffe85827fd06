"""The gRPC frontend on grpcio: `rpc.listen` and `enrol.listen`."""
