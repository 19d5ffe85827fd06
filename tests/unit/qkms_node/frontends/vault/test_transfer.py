"""Moving keys in and out of one node. tests/integration/test_vault_migration.py has a real Vault beside it."""

from base64 import b64decode
from datetime import UTC, datetime
from uuid import uuid4

import grpc.aio
import pytest
from cryptography.hazmat.primitives.serialization import load_pem_public_key
from msgspec import structs

from one_node.local_node import ALICE, BOB
from protocols.frontend_node import frontend_node
from protocols.vault_backups import encode, encrypt, make_backup, secret, text
from qkms.crypto.wrapping import OAEP_HASHES, Method, wrap, wrap_rsa_aes
from qkms.v1 import key_pb2, key_pb2_grpc
from qkms.vault_backup import decode_backup, encode_backup
from qkms_client import Grade, VersionFormat, errors
from qkms_client.types import access
from qkms_node.config.sections import Rule
from qkms_node.service.keys.key_imports import MAX_VERSIONS

pytestmark = [pytest.mark.node, pytest.mark.slow]

DATA = text(b"data")


@pytest.fixture
async def node(tmp_path):
    async with frontend_node(tmp_path) as started:
        yield started


async def post(node, path, status=204, **body):
    response = await node.vault(f"transit/{path}", **body)
    assert response.status_code == status, response.text
    return response.text


async def decrypt(node, name, ciphertext, **fields):
    return b64decode((await node.transit(f"decrypt/{name}", ciphertext=ciphertext, **fields))["plaintext"])


async def test_moved_key_keeps_numbers_and_times_and_is_not_exportable(node):
    done = await node.admin.import_vault_backup("orders", make_backup(latest=5, first=3, min_decryption_version=4))
    assert (done.versions, done.already_imported) == ((3, 4, 5), False)
    assert (done.key.exportable, done.key.deletion_protection, done.key.min_decrypt_version) == (False, True, 4)
    await node.admin.rotate_key("orders")
    *moved, native = await node.admin.list_versions("orders")
    created = datetime(2020, 2, 3, 3, 5, 6, 123_000, UTC)
    assert [(v.version, v.grade, v.format, v.create_time) for v in moved] == [
        (number, Grade.IMPORTED, VersionFormat.VAULT, created) for number in (3, 4, 5)
    ]
    assert (native.version, native.format) == (6, VersionFormat.NATIVE)
    assert await decrypt(node, "orders", encrypt(4, b"old")) == b"old"
    await post(node, "decrypt/orders", 400, ciphertext=encrypt(3, b"too old"))


async def test_repeated_move_adds_only_later_versions(node):
    first = await node.admin.import_vault_backup("orders", make_backup(2))
    again = await node.admin.import_vault_backup("orders", make_backup(2))
    assert (again.already_imported, again.key.revision) == (True, first.key.revision)
    assert (await node.admin.import_vault_backup("orders", make_backup(3))).key.primary_version == 3
    await node.admin.rotate_key("orders")
    assert (await node.admin.import_vault_backup("orders", make_backup(3))).already_imported
    for other in (make_backup(4), make_backup(2, source="other")):
        with pytest.raises(errors.KeyExists, match="is another one"):
            await node.admin.import_vault_backup("orders", other)


async def test_repeated_move_raises_the_minimums_and_never_lowers_them(node):
    assert not (await node.admin.import_vault_backup("orders", make_backup(3))).raised_minimum
    raised = make_backup(3, min_decryption_version=2, min_encryption_version=3)
    for backup, is_raised in ((raised, True), (raised, False), (make_backup(3), False)):
        done = await node.admin.import_vault_backup("orders", backup)
        assert (done.raised_minimum, done.key.min_decrypt_version, done.key.min_encrypt_version) == (
            is_raised,
            2,
            3,
        )
    await post(node, "decrypt/orders", 400, ciphertext=encrypt(1, b"retired"))


async def test_a_caller_that_may_not_update_learns_that_retired_versions_stay_usable(node):
    await node.admin.import_vault_backup("orders", make_backup(2))
    await node.admin.create_policy("no-updates", [access.Rule(("keys.update",), allow=False)])
    await node.admin.create_role("no-updates", principals=[ALICE.uri], policies=["no-updates"])
    with pytest.raises(errors.PermissionDenied, match="retired versions are still usable"):
        await node.admin.import_vault_backup("orders", make_backup(3, min_decryption_version=3))
    key = await node.admin.get_key("orders")
    assert (key.primary_version, key.min_decrypt_version) == (3, 1)


async def test_a_forked_key_is_repaired_as_the_guide_says(node):
    forked = (await node.transit("encrypt/orders", plaintext=DATA))["ciphertext"]
    with pytest.raises(errors.KeyExists):
        await node.admin.import_vault_backup("orders", make_backup())
    await node.transit("keys/orders/config", exportable=True, allow_plaintext_backup=True, deletion_allowed=True)
    await post(node, "restore/fork", **await node.transit("backup/orders", method="GET"))
    await post(node, "keys/orders", method="DELETE")
    await node.admin.import_vault_backup("orders", make_backup())
    await post(node, "decrypt/orders", 400, ciphertext=forked)
    assert await decrypt(node, "fork", forked) == b"data"


async def test_ten_years_of_daily_rotation(node):
    await node.admin.import_vault_backup("orders", make_backup(MAX_VERSIONS), exportable=True)
    assert await decrypt(node, "orders", encrypt(1234, b"old")) == b"old"
    backup = await node.transit("backup/orders", method="GET")
    assert len(decode_backup(backup["backup"]).versions) == MAX_VERSIONS
    assert "the limit is 3700" in await post(node, "restore/more", 400, backup=make_backup(MAX_VERSIONS + 1))


async def test_versions_are_counted_before_they_are_read(node):
    bundle = key_pb2.KeyBundle(algorithm=key_pb2.AES_256_GCM, versions=[{}] * (MAX_VERSIONS + 1))
    backup = encode({"policy": {}, "qkms_key_bundle": text(bundle.SerializeToString())})
    assert "the limit is 3700" in await post(node, "restore/many", 400, backup=backup)


async def test_no_backup_is_made_that_is_too_large_to_restore(node):
    def make(numbers):
        fields = {"format": key_pb2.VERSION_FORMAT_NATIVE, "bound_key_id": "large"}
        versions = [key_pb2.BundledVersion(version=n, material=secret(n), **fields) for n in numbers]
        settings = {"algorithm": key_pb2.ML_DSA_87, "exportable": True, "allow_plaintext_backup": True}
        return encode_backup(key_pb2.KeyBundle(versions=versions, **settings))

    await node.admin.import_vault_backup("large", make(range(1, 261)), exportable=True)
    await post(node, "restore/copy", **await node.transit("backup/large", method="GET"))
    await node.admin.import_vault_backup("large", make(range(260, 301)))
    assert "KiB in the ledger" in await post(node, "backup/large", 400, method="GET")


@pytest.mark.parametrize(
    "change",
    [
        {"material": bytes(32)},
        {"version": 1},
        {"version": 2**32 - 1},
        {"format": key_pb2.VERSION_FORMAT_NATIVE},
        {"hmac_key": bytes(513)},
        {"certificate_chain": "no certificate"},
    ],
)
async def test_one_bad_version_imports_nothing(node, change):
    stub = key_pb2_grpc.KeyServiceStub(node.rpc)
    bundle = decode_backup(make_backup())
    bundle.versions[-1].MergeFrom(key_pb2.BundledVersion(**change))
    public = (await stub.GetWrappingKey(key_pb2.GetWrappingKeyRequest(name="keys/orders"))).public_key
    wrapped = wrap(Method.MLKEM768_AES_KWP, public, bundle.SerializeToString(), "keys/orders")
    for key_id, reason in (("orders", "version"), ("other", "another key or purpose")):
        with pytest.raises(grpc.aio.AioRpcError, match=reason) as refused:
            await stub.ImportKey(
                key_pb2.ImportKeyRequest(request_id=str(uuid4()), key_id=key_id, wrapped_bundle=wrapped)
            )
        assert refused.value.code() is grpc.StatusCode.INVALID_ARGUMENT
    assert [key async for key in node.admin.list_keys()] == []


@pytest.mark.parametrize("settings", [{}, {"derived": True, "convergent_encryption": True}])
async def test_native_backup_restores_under_other_names(node, settings):
    await node.transit("keys/first", exportable=True, allow_plaintext_backup=True, **settings)
    context = {"context": DATA} if settings else {}
    ciphertext = (await node.transit("encrypt/first", plaintext=DATA, **context))["ciphertext"]
    hmac = await node.transit("hmac/first", input=DATA)
    for source, name in (("first", "second"), ("second", "third")):
        response = (await node.vault(f"transit/backup/{source}", "GET")).json()
        assert "Vault cannot restore" in response["warnings"][0]
        await post(node, f"restore/{name}", **response["data"])
        assert await decrypt(node, name, ciphertext, **context) == b"data"
        assert await node.transit(f"hmac/{name}", input=DATA) == hmac
        again = (await node.transit(f"encrypt/{name}", plaintext=DATA, **context))["ciphertext"]
        assert (again == ciphertext) is bool(settings)


async def test_backup_needs_both_settings_and_omits_disabled_versions(node):
    await node.transit("keys/closed", exportable=True)
    assert "plaintext backup is disallowed" in await post(node, "backup/closed", 500, method="GET")
    await post(node, "restore", backup=make_backup(3))
    await node.admin.disable_version("orders", 2)
    response = (await node.vault("transit/backup/orders", "GET")).json()
    assert response["warnings"][0].endswith("versions: 2")
    await post(node, "restore/copy", **response["data"])
    assert [version.version for version in await node.admin.list_versions("copy")] == [1, 3]
    await node.admin.disable_key("orders")
    assert "KEY_DISABLED" in await post(node, "backup/orders", 400, method="GET")


async def test_backup_is_refused_while_a_recovered_version_is_above_the_primary_one(node):
    await post(node, "restore", backup=make_backup(2))
    with node.node.machine.view() as state:
        state.versions["orders", 3] = structs.replace(state.versions["orders", 1], version=3)
        state.keys["orders"] = structs.replace(state.keys["orders"], version_count=3)
    assert "rotate the key first" in await post(node, "backup/orders", 400, method="GET")


async def test_force_replaces_a_key_unless_an_operator_protects_it(node):
    await post(node, "restore", backup=make_backup(3, source="other"))
    await node.transit("encrypt/orders", plaintext=DATA)  # so that the old material is cached
    assert "already exists" in await post(node, "restore", 500, backup=make_backup(3))
    await post(node, "restore", backup=make_backup(3), force=True)
    assert await decrypt(node, "orders", encrypt(3, b"new")) == b"new"
    await node.admin.update_key("orders", deletion_protection=True)
    await node.admin.create_key("native")
    for name in ("orders", "native"):
        assert "DELETION_PROTECTED" in await post(node, f"restore/{name}", 400, backup=make_backup(1), force=True)
    assert await decrypt(node, "orders", encrypt(3, b"new")) == b"new"


async def test_an_earlier_backup_undoes_no_compromise(node):
    async def back_up():
        return await node.transit("backup/k", method="GET")

    await node.transit("keys/k", exportable=True, allow_plaintext_backup=True)
    before = await back_up()
    await post(node, "restore", **before, force=True)
    await node.admin.compromise_version("k", 1, reason="leaked")
    await node.transit("keys/k/rotate")
    assert "VERSION_COMPROMISED" in await post(node, "restore", 400, **before, force=True)

    await post(node, "restore", **await back_up(), force=True)
    assert "VERSION_COMPROMISED" in await post(node, "restore", 400, **before, force=True)
    await node.transit("keys/k/config", deletion_allowed=True)
    await post(node, "keys/k", method="DELETE")
    with pytest.raises(errors.VersionCompromised):
        await node.admin.import_vault_backup("k", before["backup"])

    unmarked = (await node.transit("deleted-keys", method="LIST"))["keys"][0]
    await post(node, f"deleted-keys/{unmarked}/recover")
    assert "VERSION_COMPROMISED" in await post(node, "encrypt/k", 400, plaintext=DATA)

    await node.transit("keys/k/config", deletion_allowed=True)
    await post(node, "keys/k", method="DELETE")
    for deleted in (await node.transit("deleted-keys", method="LIST"))["keys"]:
        await post(node, f"deleted-keys/{deleted}", method="DELETE")
    assert "VERSION_COMPROMISED" in await post(node, "restore", 400, **before)
    await node.transit("keys/k", exportable=True, allow_plaintext_backup=True)
    await post(node, "restore", **await back_up(), force=True)  # other material under that name and number


async def test_the_backup_of_a_key_whose_trim_was_undone_restores(node):
    await node.transit("keys/k", exportable=True, allow_plaintext_backup=True)
    old = (await node.transit("encrypt/k", plaintext=DATA))["ciphertext"]
    await node.transit("keys/k/rotate")
    await node.transit("keys/k/config", min_decryption_version=2, min_encryption_version=2)
    await node.transit("keys/k/trim", min_available_version=2)
    await node.admin.restore_version("k", 1)
    await node.admin.enable_version("k", 1)
    await node.admin.update_key("k", min_decrypt_version=1)
    await post(node, "restore", **await node.transit("backup/k", method="GET"), force=True)
    assert (await node.transit("decrypt/k", ciphertext=old))["plaintext"] == DATA


@pytest.mark.parametrize("minimum", [0, 1, 2])
async def test_such_a_backup_by_an_earlier_release_restores(node, minimum):
    bundle = decode_backup(make_backup(3))
    bundle.min_available_version = 3
    bundle.min_decrypt_version = minimum
    bundle.min_encrypt_version = 3
    backup = encode({"policy": {"type": "qkms"}, "qkms_key_bundle": text(bundle.SerializeToString())})
    await post(node, "restore/restored", backup=backup)
    await node.admin.import_vault_backup("imported", backup)
    for name in ("restored", "imported"):
        assert await decrypt(node, name, encrypt(2, b"old")) == b"old"
        assert (await node.transit(f"keys/{name}", method="GET"))["min_available_version"] == max(1, minimum)


@pytest.mark.parametrize("kind", ["aes256-gcm96", "ed25519"])
@pytest.mark.parametrize("back", [(1,), (2,), (1, 2)])
async def test_every_stage_of_undoing_a_trim_gives_a_backup_that_restores(node, kind, back):
    async def copy():
        await post(node, f"restore/{uuid4()}", **await node.transit("backup/k", method="GET"))

    await node.transit("keys/k", type=kind, exportable=True, allow_plaintext_backup=True)
    for _ in range(2):
        await node.transit("keys/k/rotate")
    await node.transit("keys/k/config", min_decryption_version=3, min_encryption_version=3)
    await node.transit("keys/k/trim", min_available_version=3)
    for step in (node.admin.restore_version, node.admin.enable_version):
        for number in back:
            await step("k", number)
            await copy()
    for minimum in (2, 1):
        await node.admin.update_key("k", min_decrypt_version=minimum)
        await copy()


async def test_name_in_a_backup_evades_no_rule(tmp_path):
    rules = (
        Rule(principals=(ALICE.uri,), actions=("*",), keys=("*",)),
        Rule(principals=(BOB.uri,), actions=("keys.create", "keys.import"), keys=("orders", "team:*")),
    )
    async with frontend_node(tmp_path, rules) as node:
        await post(node, "restore", 403, backup=make_backup(name="other"))
        await post(node, "restore", 400, backup=make_backup(name="team:other"))
        await post(node, "restore", backup=make_backup())
        assert "keys.delete" in await post(node, "restore", 403, backup=make_backup(), force=True)


async def test_import_with_every_hash_and_without_rotation(node):
    public = load_pem_public_key((await node.transit("wrapping_key", method="GET"))["public_key"].encode())
    assert public.key_size == 4096
    for number, (name, digest) in enumerate(OAEP_HASHES.items(), start=1):
        path = "keys/own/import" + "_version" * (number > 1)
        ciphertext = text(wrap_rsa_aes(public, secret(number), digest))
        await post(node, path, 400, ciphertext=ciphertext, hash_function="SHA1" if number > 1 else "SHA256")
        await post(node, path, ciphertext=ciphertext, hash_function=name.lower())
        assert await decrypt(node, "own", encrypt(number, b"same")) == b"same"
    assert "does not allow rotation" in await post(node, "keys/own/rotate", 400)
    assert [key.key_id async for key in node.admin.list_keys()] == ["own"]
    assert (await node.admin.status()).key_count == 1
    await post(node, "keys/@wrapping-key-rsa", 400, method="GET")


async def test_import_respects_own_keys_and_quotas(tmp_path):
    async with frontend_node(tmp_path, (Rule(principals=(ALICE.uri,), actions=("*",), keys=("*",)),)) as node:
        await node.admin.create_policy("own", [access.Rule(("keys.*",), ("*",), own_keys=True)])
        await node.admin.create_role("bob", principals=[BOB.uri], policies=["own"])
        await node.admin.create_tenant("team", max_versions=5)
        await node.admin.import_vault_backup("theirs", make_backup())
        await post(node, "restore/theirs", 403, backup=make_backup(), force=True)
        await post(node, "backup/theirs", 403, method="GET")
        await post(node, "wrapping_key", 200, method="GET")
        for force in (False, True):
            await post(node, "restore/team.own", backup=make_backup(), force=force)
        await post(node, "backup/team.own", 200, method="GET")
        assert "QUOTA_EXCEEDED" in await post(node, "restore/team.own", 429, backup=make_backup(), force=True)


async def test_public_key_serves_only_as_a_destination(node):
    pem = (await node.transit("wrapping_key", method="GET"))["public_key"]
    for kind, public_key in (("rsa-2048", pem), ("ed25519", pem), ("rsa-4096", pem[:-90])):
        assert "public_key: " in await post(node, "keys/other/import", 400, type=kind, public_key=public_key)
    assert "only a public key" in await post(node, "keys/other/import", 200, type="rsa-4096", public_key=pem)
    await post(node, "encrypt/other", 400, plaintext=DATA)
    await node.transit("keys/closed")
    refusal = await post(node, "byok-export/other/closed", 400, method="GET")
    assert "NOT_EXPORTABLE" in refusal
    assert "set exportable" in refusal
    await post(node, "restore", backup=make_backup(3, min_decryption_version=2))
    wrapped = (await node.transit("byok-export/other/orders", method="GET"))["keys"]
    assert list(wrapped) == ["2", "3"]
    assert "VERSION_TOO_OLD" in await post(node, "byok-export/other/orders/1", 400, method="GET")
    await post(node, "keys/copy/import", ciphertext=wrapped["2"])
    assert await decrypt(node, "copy", encrypt(2, b"same").replace("v2", "v1", 1)) == b"same"
