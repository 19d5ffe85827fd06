"""Certificates that the `openssl` command makes, as a company's or a vendor's CA would."""

import subprocess
from pathlib import Path
from typing import NamedTuple
from uuid import uuid4

from qkms.pki.hierarchy import parse_certificates

CA = "basicConstraints=critical,CA:TRUE"
LEAF = "basicConstraints=CA:FALSE"
P256 = ("-algorithm", "EC", "-pkeyopt", "ec_paramgen_curve:P-256")


def rsa_key(bits):
    return "-algorithm", "RSA", "-pkeyopt", f"rsa_keygen_bits:{bits}"


class Pair(NamedTuple):
    certificate: Path
    private_key: Path

    @property
    def parsed(self):
        return parse_certificates(self.certificate.read_bytes())[0]


class OpensslPki:
    def __init__(self, folder):
        self.folder = folder
        folder.mkdir(exist_ok=True)

    def make(self, name, by=None, extensions=LEAF, *, serial=None, key=P256, options=()):
        """Self-signed without `by`. `key`: options for a new one, or a Pair. No `extensions`: version 1."""
        base = self.folder / uuid4().hex
        pair = Pair(
            base.with_suffix(".pem"), key.private_key if isinstance(key, Pair) else base.with_suffix(".key")
        )
        if not isinstance(key, Pair):
            _run("genpkey", *key, "-out", pair.private_key)
        request = _run("req", "-new", "-key", pair.private_key, "-subj", f"/CN={name}")
        signer = ("-CA", by.certificate, "-CAkey", by.private_key) if by else ("-signkey", pair.private_key)
        base.write_text(extensions)
        options = (*options, *(("-extfile", base) if extensions else ()))
        serial = uuid4().int if serial is None else serial
        _run("x509", "-req", *signer, "-set_serial", serial, *options, "-out", pair.certificate, given=request)
        return pair

    def join(self, *pairs, der=False):
        """A new file with these certificates."""
        path = self.folder / f"{uuid4().hex}.crt"
        path.write_bytes(b"".join(each.parsed.der if der else each.certificate.read_bytes() for each in pairs))
        return path

    def with_chain(self, leaf, *cas):
        return Pair(self.join(leaf, *cas), leaf.private_key)


def _run(*arguments, given=None):
    return subprocess.run(["openssl", *map(str, arguments)], input=given, capture_output=True, check=True).stdout
