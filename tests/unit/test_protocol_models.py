"""A construction that gets a new label has changed, so its model must change too. This needs no ProVerif."""

import re
from pathlib import Path

import pytest

from qkms.crypto import labels

MODELS = sorted((Path(__file__).parents[2] / "docs/internals/protocol-models").glob("*.pv"))
MODELLED = {
    "BACKUP_KEY": b"qkms/backup-key/v1",
    "BACKUP_STREAM": b"qkms/backup-stream/v1",
    "CHECK_VALUE": b"qkms/check-value/v1",
    "COMMIT_KEY": b"qkms/root-commit-key/v1",
    "KEK": b"qkms/kek/v1",
    "LOCAL_SEAL": b"qkms/local-seal/v1",
    "NODE_LINK": b"qkms/node-link/v1",
    "NODE_LINK_PROOF": b"qkms/node-link-proof/v1",
    "RECOVERY_KEY": b"qkms/recovery-key/v1",
    "RECOVERY_ROOT": b"qkms/recovery-root/v1",
    "RECOVERY_SECRET": b"qkms/recovery-secret/v1",
    "ROOT_COMMITMENT": b"qkms/root-commitment/v1",
    "ROOT_ENVELOPE": b"qkms/share/v1",
    "SAE_KEY_SEAL": b"qkms/sae-key-seal/v1",
    "SAE_KEY_SHARE": b"qkms/sae-key-share/v1",
    "SEALED_TO": b"qkms/sealed-to/v1",
    "SESSION_BRANCH": b"qkms/session-branch/v1",
    "SESSION_CONFIRM": b"qkms/session-confirm/v1",
    "SESSION_KEYS": b"qkms/session-keys/v1",
    "SESSION_PROOF": b"qkms/session-proof/v1",
    "SESSION_PSK": b"qkms/session-psk/v1",
    "SESSION_TRANSCRIPT": b"qkms/session-transcript/v1",
    "TICKET_CHECK": b"qkms/ticket-check/v1",
}


def list_labels(model):
    constants = " ".join(re.findall(r"^const ([^:]*):", model.read_text(), re.MULTILINE))
    return re.findall(r"\b[A-Z][A-Z0-9_]+\b", constants)


def test_every_modelled_label_is_pinned():
    assert {name for model in MODELS for name in list_labels(model)} == MODELLED.keys()


@pytest.mark.parametrize("model", MODELS, ids=lambda model: model.name)
def test_the_labels_of_a_model_are_unchanged(model):
    changed = [name for name in list_labels(model) if getattr(labels, name, None) != MODELLED[name]]
    assert not changed, f"update {model.name}, run scripts/check_protocol_models.py, and pin the new labels here"
