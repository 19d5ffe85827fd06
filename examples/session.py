"""An encrypted message between two services that share a session key.

    QKMS_PROFILE=var/cluster/profiles/ledger.toml \
        python examples/session.py receive 7000 spiffe://qkms.dev/service/payments
    QKMS_PROFILE=var/cluster/profiles/payments.toml \
        python examples/session.py send 7000 spiffe://qkms.dev/service/ledger 'transfer 12 EUR'

The services talk over a plain TCP connection. The session key is secret as long as QKD, ML-KEM-768 or X25519 is,
and both ends prove who they are.
"""

import socket
import sys

from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from qkms_client import Client


def send(kms: Client, port: int, peer: str, text: str) -> None:
    with socket.create_connection(("127.0.0.1", port)) as connection:
        # The id of a session is no secret: it only tells the peer what to join.
        session = kms.open_session(peer, announce=lambda id_: connection.sendall(f"{id_}\n".encode()))
        connection.sendall(AESGCM(session.send_key()).encrypt(bytes(12), text.encode(), None))


def receive(kms: Client, port: int, peer: str) -> None:
    with socket.create_server(("127.0.0.1", port)) as server:
        print(f"waiting on port {server.getsockname()[1]}", flush=True)
        connection, _ = server.accept()
    with connection, connection.makefile("rb") as stream:
        session = kms.join_session(stream.readline().decode().strip(), initiator=peer)
        # Each key serves one direction; this one encrypts a single message, so a fixed nonce is safe.
        text = AESGCM(session.receive_key()).decrypt(bytes(12), stream.read(), None)
        print(f"{session.peer}: {text.decode()}", flush=True)


def main() -> None:
    with Client.from_profile() as kms:
        if sys.argv[1] == "send":
            send(kms, int(sys.argv[2]), sys.argv[3], sys.argv[4])
        else:
            receive(kms, int(sys.argv[2]), sys.argv[3])


if __name__ == "__main__":
    main()
