"""Keys that moved in from Vault, and the wrapping key, across a restore of the cluster."""

from base64 import b64decode

import pytest

from one_node.data_loss import LosableServer
from protocols.vault_backups import encrypt, make_backup
from qkms_client.flows.keys import vault_import


@pytest.mark.slow
def test_moved_keys_survive_a_restore_and_move_into_a_new_history(monkeypatch):
    wrapping_keys = set()
    wrap = vault_import.wrap
    monkeypatch.setattr(vault_import, "wrap", lambda *args: wrapping_keys.add(args[1]) or wrap(*args))
    with LosableServer() as server:
        with server.client("operator") as kms:
            kms.import_vault_backup("before", make_backup(latest=5, first=4))
        backup = server.back_up()
        server.lose_data()
        server.restore(backup)
        with server.client("operator") as kms:
            kms.import_vault_backup("after", make_backup(latest=5, first=4))
            for key in ("before", "after"):
                assert kms.import_vault_backup(key, make_backup(latest=6, first=4)).key.primary_version == 6
                rotated = kms.rotate_key(key).version.version
                assert rotated > 1000
                assert [each.version for each in kms.list_versions(key)] == [4, 5, 6, rotated]
                assert kms.decrypt(key, b64decode(encrypt(4, b"old").split(":")[2]), version=4).plaintext == b"old"
    assert len(wrapping_keys) == 2  # the lost machines, and the backup, have the first
