"""The clients of commands, and the choice of the nodes that they call.

A command that only uses a key loads a smaller client, so that it starts sooner. Begin with `command_client`.
"""
