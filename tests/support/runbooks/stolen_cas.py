"""Plays a thief who has a copy of a signing node's folder in a `RunbookCluster`."""

import shutil
from dataclasses import replace
from datetime import UTC, datetime

import pytest

from qkms.pki.authority import Authority, Subject
from qkms_client import Client, errors, load_profile
from qkms_client.transport.identity.renewal import renew
from qkms_dev.cluster.waits import NotYet, wait_for
from runbooks.runbook_cluster import NODES, SERVICE

HONEST = (SERVICE, "operator/operator", *(f"node/{node}" for node in NODES))
OPERATOR = "spiffe://example/operator/operator"


def open_ca(cluster, home="example/node-1"):
    home = cluster.folder / home
    chain = next(home.glob("ca-chain.pem"), None)  # A node of 0.1.0 has the root's key, and so no chain.
    return Authority.load(home / "ca.pem", home / "ca.key", home / "ca.passphrase", chain)


def write_profile(cluster, name, pair):
    """Returns a copy of the operator's profile with this certificate and key."""
    folder = cluster.folder / name
    shutil.copytree(cluster.folder / "example/operator", folder)
    for end, content in zip(("pem", "key"), pair, strict=True):
        (folder / f"operator.{end}").write_bytes(content)
    return load_profile(folder / "profile.toml")


def forge(cluster, name, principal=OPERATOR, home="example/node-1"):
    """Returns a profile whose certificate is signed with the key in a node's folder."""
    return write_profile(cluster, name, open_ca(cluster, home).issue(Subject(principal, name)))


def note_theft(cluster):
    """Returns the time, once the inventory has the honest certificates."""

    def require_known():
        listed = cluster.shell.run("qkms cert inventory")
        if missing := [each for each in HONEST if each not in listed]:
            raise NotYet(f"the inventory lacks {missing}")

    wait_for("the inventory", require_known, 60)
    return datetime.now(UTC).isoformat()


def require_refused(profile, *nodes):
    """Fails unless these nodes, by default all, call the profile's certificate revoked."""
    profile = replace(profile, endpoints={node: profile.endpoints[node] for node in nodes or profile.endpoints})

    def probe():
        with Client(profile) as thief:
            for node in profile.endpoints:
                try:
                    thief.status(node=node, timeout=5)
                except errors.QkmsError as error:
                    if "revoked" in str(error):
                        continue
                raise NotYet(f"{node} does not call the certificate revoked")

    wait_for("the revocation", probe, 30)
    before = profile.certificate.read_bytes()
    with pytest.raises(errors.QkmsError, match="revoked"):
        renew(profile)
    assert profile.certificate.read_bytes() == before
