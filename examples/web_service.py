"""A web service that encrypts what it stores, per tenant.

    python examples/web_service.py 8080
    curl --data 'buy milk' http://127.0.0.1:8080/acme/1
    curl http://127.0.0.1:8080/acme/1

The tenant is part of the encryption context: a note that is copied to another tenant's row cannot be read there.
"""

import sqlite3
import sys
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, HTTPServer

from qkms_client import Client
from qkms_client.errors import KeyExists, QkmsError


class Notes:
    """Notes in SQLite; only ciphertexts reach the database."""

    def __init__(self, kms: Client, path: str = ":memory:") -> None:
        self._kms = kms
        self._database = sqlite3.connect(path)
        self._database.execute(
            "CREATE TABLE IF NOT EXISTS notes (tenant, id, ciphertext, PRIMARY KEY (tenant, id))"
        )
        with suppress(KeyExists):
            kms.create_key("notes", required_context=["tenant"])

    def put(self, tenant: str, note: str, text: bytes) -> None:
        encrypted = self._kms.encrypt("notes", text, context={"tenant": tenant})
        with self._database:
            self._database.execute("REPLACE INTO notes VALUES (?, ?, ?)", (tenant, note, encrypted.ciphertext))

    def get(self, tenant: str, note: str) -> bytes | None:
        row = self._database.execute(
            "SELECT ciphertext FROM notes WHERE (tenant, id) = (?, ?)", (tenant, note)
        ).fetchone()
        return None if row is None else self._kms.decrypt("notes", row[0], context={"tenant": tenant}).plaintext


class Handler(BaseHTTPRequestHandler):
    notes: Notes

    def do_POST(self) -> None:
        self._serve(put=self.rfile.read(int(self.headers["Content-Length"])))

    def do_GET(self) -> None:
        self._serve()

    def _serve(self, put: bytes | None = None) -> None:
        _, tenant, note = self.path.split("/")
        try:
            if put is not None:
                self.notes.put(tenant, note, put)
            text = self.notes.get(tenant, note)
            status, body = (200, text) if text is not None else (404, b"there is no such note")
        except QkmsError as error:
            self.log_error("%s", error)  # It names keys and principals: for the log, not for the caller.
            status = error.http_status
            body = error.category.name.encode()
        self.send_response(status)
        self.end_headers()
        self.wfile.write(body + b"\n")


def main() -> None:
    with Client.from_profile() as kms:
        Handler.notes = Notes(kms)
        with HTTPServer(("127.0.0.1", int(sys.argv[1])), Handler) as server:
            print(f"serving on port {server.server_port}", flush=True)
            server.serve_forever()


if __name__ == "__main__":
    main()
