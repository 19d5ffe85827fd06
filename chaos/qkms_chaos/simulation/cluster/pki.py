"""The certificates of all runs in a process. They are valid both in virtual time and for OpenSSL's real clock."""

import atexit
import os
import random
import shutil
import ssl
import tempfile
import time
from datetime import UTC, datetime, timedelta
from functools import cache
from pathlib import Path

from qkms.pki import authority, leaf
from qkms.pki.algorithms import generate_key
from qkms.pki.development import DevelopmentPki, Identity, Material
from qkms.pki.identifiers import generate_serial
from qkms_chaos.simulation.cluster.runtime.patches import Patches

BEGIN = datetime(2020, 1, 1, tzinfo=UTC)
END = datetime(2120, 1, 1, tzinfo=UTC)


@cache
def open_pki() -> DevelopmentPki:
    """Creates the CA in a temporary folder. Call it within a run."""
    folder = tempfile.mkdtemp(prefix="qkms-simulated-pki-")
    atexit.register(shutil.rmtree, folder, ignore_errors=True)
    with _spare_the_seed() as patches:
        patches.patch(authority, "CLOCK_SLACK", timedelta(days=2_000))
        patches.patch(authority, "CA_LIFETIME", timedelta(days=50_000))
        return DevelopmentPki(Path(folder))


@cache
def issue(identity: Identity) -> Material:
    """Returns the files of a client."""
    return issue_new(identity)


def issue_new(identity: Identity, revoked_before_ms: int = 0) -> Material:
    """Overwrites the files of `identity`. A node needs a new certificate, because a removal revokes its last.

    As in an enrolment, the certificate is never dated before that revocation, even if the ledger's time is ahead.
    Before a restore, that stands for the operator who gets another certificate when the restore asks for one.
    """
    issue_ms = max(time.time_ns() // 1_000_000, revoked_before_ms)
    with _spare_the_seed() as patches:
        patches.patch(leaf, "generate_serial", lambda: generate_serial(issue_ms))
        return open_pki().issue(identity, not_before=BEGIN, not_after=END)


def create_intermediate(node_id: str) -> authority.Authority:
    """Returns a new CA for a node, which is valid whatever the node's clock shows."""
    root = open_pki().authority
    with _spare_the_seed() as patches:
        patches.patch(authority, "CLOCK_SLACK", timedelta(days=1_900))
        key = generate_key(root.algorithm)
        certificate = root.sign_intermediate(key.public_key(), node_id, timedelta(days=40_000))
    return authority.Authority(key, root.trusted, [certificate])


def _spare_the_seed() -> Patches:
    """Returns patches that give the code real random bytes instead of the run's seeded ones.

    Only the first run in a process creates some certificates. If they used seeded bytes, a seed would give another
    run when it comes first.
    """
    patches = Patches()
    patches.patch(os, "urandom", ssl.RAND_bytes)
    patches.patch(random, "_urandom", ssl.RAND_bytes)
    return patches
