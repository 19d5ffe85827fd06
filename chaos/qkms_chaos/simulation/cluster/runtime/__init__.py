"""What a simulated program runs on: event loop, threads, clocks, randomness, files and gRPC."""
