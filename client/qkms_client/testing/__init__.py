"""An in-process qkms server for testing services: one real node, no other machine involved.

    with MemoryServer() as server, server.client("payments") as kms:
        kms.create_key("payments")

It runs the node's real gRPC service, rules and cryptography behind mutual TLS
on a free loopback port, with a single-member replica in memory and a root
without QKD (grade PQC). So a test gets the same responses and refusals as from a
cluster. `cut` takes its quorum away. Needs the extra `qkms[testing]`.
"""

try:
    from qkms_client.testing.server import MemoryServer
except ModuleNotFoundError as error:
    from qkms.fs.installation import advise_extra

    raise ImportError(f"qkms_client.testing needs the package {error.name}; {advise_extra('testing')}") from error

__all__ = ["MemoryServer"]
