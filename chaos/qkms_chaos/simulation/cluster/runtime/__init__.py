"""What a simulated program runs on: event loop, threads, clocks, randomness, files and gRPC.

It replaces `time`, `os.urandom`, the file functions of `os` and the executors for the length of a run. Each
callback belongs to a simulated process, and a killed process runs no cleanup. Keys and signatures from OpenSSL
differ between runs, but do not influence what happens next.
"""
