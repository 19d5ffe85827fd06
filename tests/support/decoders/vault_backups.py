"""Backups of Vault's transit engine."""

from base64 import b64decode, b64encode

from decoders.table import Decoder
from protocols.vault_backups import make_backup
from qkms.errors import InvalidInput
from qkms.vault_backup import decode_backup

DECODERS = (
    Decoder(
        "backup of a Vault key",
        ("qkms.vault_backup",),
        lambda raw: decode_backup(b64encode(raw).decode()),
        b64decode(make_backup(1)),
        (InvalidInput,),
    ),
)
