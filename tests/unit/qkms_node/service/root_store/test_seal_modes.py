"""Every seal mode over real gRPC: restarts, sealing, unsealing, wrong secrets, and no secret in clear on disk."""

import asyncio
import secrets
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from basics.saved_passphrases import BINARY, TEXT_FILES, TYPED
from hsms import softhsm
from one_node.local_node import local_node
from one_node.root_waits import settled
from qkms.fs.passphrases import list_unseal_attempts
from qkms.pki.development import Identity
from qkms_chaos.canary import search_tree
from qkms_client import AsyncClient
from qkms_client import errors as e
from qkms_client.cli.main import main
from qkms_dev.cluster.waits import patient
from qkms_node.cli.unseal import UnsealFailed, unseal
from qkms_node.config.sections import SealSection
from qkms_node.service.root_store.roots import RootStore, RootStoreError
from qkms_node.service.root_store.seals.factory import SealFactory
from qkms_node.service.root_store.seals.passphrase import read_header
from sdk_rigs.profile_files import write_profile

pytestmark = [pytest.mark.node, pytest.mark.slow]

PASSPHRASE = b"correct horse battery staple"
WITH_STORE = ("keyfile", "passphrase", "passphrase from a file", "pkcs11", "pkcs11 with a PIN file")


@pytest.fixture(scope="module")
def token(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """Returns the module of a SoftHSM2 with a token `qkms`."""
    module = softhsm.module()
    if module is None:
        pytest.skip("SoftHSM2 is not installed: run `make test-tools` as root")
    with pytest.MonkeyPatch.context() as patch:
        for name, value in softhsm.make_token(tmp_path_factory.mktemp("softhsm"), "qkms").items():
            patch.setenv(name, value)
        yield module


@dataclass(frozen=True)
class Mode:
    """A seal section, the secret that an operator supplies, and a wrong one."""

    section: SealSection
    secret: bytes = b""
    wrong: bytes = b""


@pytest.fixture
def mode(request: pytest.FixtureRequest, tmp_path: Path) -> Mode:
    name: str = request.param
    if name == "keyfile":
        return Mode(SealSection(mode="keyfile", key_file=tmp_path / "seal.key"))
    secret_file = tmp_path / "secret"
    if name.startswith("passphrase"):
        secret_file.write_bytes(PASSPHRASE + b"\n")
        secret_file.chmod(0o600)
        by_file = secret_file if name.endswith("file") else None
        section = SealSection(mode="passphrase", secret_file=by_file, argon2_memory_kib=8192, argon2_passes=1)
        return Mode(section, b"" if by_file else PASSPHRASE, b"wrong")
    module: Path = request.getfixturevalue("token")
    secret_file.write_bytes(softhsm.PIN)
    secret_file.chmod(0o600)
    by_file = secret_file if name.endswith("file") else None
    section = SealSection(
        mode="pkcs11", module=module, token_label="qkms", key_label=secrets.token_hex(4), secret_file=by_file
    )
    return Mode(section, b"" if by_file else softhsm.PIN, b"87654320")


async def opened(kms: AsyncClient, mode: Mode) -> None:
    """Supplies the secret if the node needs it."""
    status = (await kms.status("node-1")).seal
    assert status is not None
    assert status.sealed == bool(mode.secret)
    if mode.wrong and status.stored and status.sealed:
        with pytest.raises(e.UnsealRejected):
            await kms.unseal("node-1", mode.wrong)
    if mode.secret:
        assert not (await kms.unseal("node-1", mode.secret)).sealed
    await settled(kms)


@pytest.mark.parametrize("mode", WITH_STORE, indirect=True)
async def test_roots_survive_restarts_and_sealing_in_every_mode_with_a_store(
    tmp_path: Path, mode: Mode, skipped_pauses
) -> None:
    async with local_node(tmp_path, seal=mode.section) as node, AsyncClient(node.profile()) as kms:
        await opened(kms, mode)
        await kms.create_key("payments")
        sealed = (await kms.encrypt("payments", b"data")).ciphertext
        ledger = node.ledger()
        root = bytes(next(iter(node.roots()._roots.values())).reveal())

    # After a restart, only disk and ledger are left.
    async with local_node(tmp_path, seal=mode.section, ledger=ledger) as node, AsyncClient(node.profile()) as kms:
        await opened(kms, mode)
        assert (await kms.decrypt("payments", sealed)).plaintext == b"data"

        assert (await kms.seal("node-1")).sealed
        assert (await kms.seal("node-1")).sealed, "a repetition changes nothing"
        for call in (
            lambda: kms.decrypt("payments", sealed, timeout=patient(1)),
            lambda: kms.encrypt("payments", b"x", timeout=patient(1)),
            lambda: kms.create_key("other", timeout=patient(1)),
        ):
            # If the last attempt to create a key is not answered in time, its outcome is unknown.
            with (
                skipped_pauses(),
                pytest.raises((e.Sealed, e.OutcomeUnknown), match="an operator sealed this node"),
            ):
                await call()
        ledger = node.ledger()

    # A restart does not undo an operator's seal.
    async with local_node(tmp_path, seal=mode.section, ledger=ledger) as node, AsyncClient(node.profile()) as kms:
        status = (await kms.status("node-1")).seal
        assert status is not None
        assert (status.sealed, status.reason) == (True, "an operator sealed this node")
        assert not (await kms.unseal("node-1", mode.secret)).sealed
        await settled(kms)
        assert (await kms.decrypt("payments", sealed)).plaintext == b"data"

    canaries = {"root": root} | ({"passphrase": PASSPHRASE} if mode.secret == PASSPHRASE else {})
    assert search_tree(tmp_path / "data", canaries) == []


async def test_a_single_node_in_mode_peers_has_no_root_after_a_restart(tmp_path: Path, skipped_pauses) -> None:
    section = SealSection(mode="peers")
    async with local_node(tmp_path, seal=section) as node, AsyncClient(node.profile()) as kms:
        await settled(kms)
        await kms.create_key("payments")
        with pytest.raises(e.LastHolder):
            await kms.seal("node-1")
        ledger = node.ledger()
    assert not (tmp_path / "data" / "roots.sealed").exists()
    async with local_node(tmp_path, seal=section, ledger=ledger) as node, AsyncClient(node.profile()) as kms:
        with skipped_pauses(), pytest.raises(e.RootNotReady):
            await kms.encrypt("payments", b"x", timeout=patient(1))


async def test_another_seal_mode_or_key_file_is_refused_with_a_remedy(tmp_path: Path) -> None:
    passphrase = SealSection(mode="passphrase", argon2_memory_kib=8192, argon2_passes=1)
    async with local_node(tmp_path) as node, AsyncClient(node.profile()) as kms:
        await settled(kms)
    async with local_node(tmp_path, seal=passphrase) as node, AsyncClient(node.profile()) as kms:
        with pytest.raises(e.SealUnusable, match="not sealed in mode passphrase"):
            await kms.unseal("node-1", PASSPHRASE)
        with pytest.raises(e.InvalidField, match="passphrase is needed"):
            await kms.unseal("node-1")
    for key, problem in ((bytes(range(32)), "another key file"), (bytes(32), "not a random key")):
        (tmp_path / "seal.key").write_bytes(key)
        with pytest.raises(RootStoreError, match=problem):
            async with local_node(tmp_path):
                pass


def configure_secret(folder, content):
    (folder / "secret").write_bytes(content)
    (folder / "secret").chmod(0o600)
    section = SealSection(
        mode="passphrase", secret_file=folder / "secret", argon2_memory_kib=8192, argon2_passes=1
    )
    return SealFactory(section, "test", "node-1")


@pytest.mark.parametrize(
    ("content", "passphrase"),
    [*((content, TYPED.encode()) for content in TEXT_FILES.values()), (BINARY, BINARY), (b"a\r\nb\r\n", b"a\nb")],
)
def test_secret_file_is_normalized_and_opens_old_stores(tmp_path, content, passphrase):
    factory = configure_secret(tmp_path, content)
    new = factory.create(None, b"").seal(b"roots")
    assert factory.create(new, passphrase).open(new) == b"roots"
    old = factory.create(None, content.removesuffix(b"\n").removesuffix(b"\r")).seal(b"roots")
    assert factory.create(old, b"").open(old) == b"roots"


@pytest.mark.parametrize("mode", ["passphrase"], indirect=True)
@pytest.mark.parametrize("content", [TEXT_FILES["UTF-16"], BINARY, BINARY * 200], ids=["text", "binary", "large"])
async def test_both_unseal_commands_open_old_stores(tmp_path, mode, content):
    (tmp_path / "typed").write_bytes(content)
    async with local_node(tmp_path, seal=mode.section) as node, AsyncClient(node.profile()) as kms:
        await kms.unseal("node-1", content.split(b"\n")[0])
        await kms.seal("node-1")
        assert await asyncio.to_thread(unseal, node.config, tmp_path / "typed", None) == "node-1: unsealed"
        await kms.seal("node-1")
        profile = write_profile(node.profile(), tmp_path / "profile.toml")
        command = ["unseal", "--all", "--secret-file", str(tmp_path / "typed"), "--profile", str(profile)]
        await asyncio.to_thread(main, command, standalone_mode=False)
        assert not node.roots().sealed


@pytest.mark.parametrize("mode", ["pkcs11 with a PIN file"], indirect=True)
def test_pin_file_in_utf_16_opens_token(mode):
    mode.section.secret_file.write_text(f"{softhsm.PIN.decode()}\r\n", encoding="utf-16")
    SealFactory(mode.section, "test", "node-1").create(None, b"").wipe()


def test_plain_pin_costs_one_attempt():
    assert list_unseal_attempts("12é4\r\nnote\r\n".encode(), stored_passphrase=False) == ["12é4".encode()]


async def test_only_the_nodes_own_certificate_unseals_it(tmp_path: Path) -> None:
    section = SealSection(mode="passphrase", argon2_memory_kib=8192, argon2_passes=1)
    (tmp_path / "typed").write_bytes(PASSPHRASE + b"\n")
    async with local_node(tmp_path, rules=(), seal=section) as node:
        async with AsyncClient(node.profile(Identity("node", "node-2"))) as kms:
            with pytest.raises(e.PermissionDenied):
                await kms.unseal("node-1", PASSPHRASE)
        assert await asyncio.to_thread(unseal, node.config, tmp_path / "typed", None) == "node-1: unsealed"
        assert await asyncio.to_thread(unseal, node.config, tmp_path / "typed", None) == "node-1: was not sealed"
        node.roots().wipe()
        (tmp_path / "typed").write_bytes(b"mistyped\n")
        with pytest.raises(UnsealFailed, match="the passphrase is wrong"):
            await asyncio.to_thread(unseal, node.config, tmp_path / "typed", None)


@pytest.mark.parametrize("ending", ["seal", "stop"])
async def test_sealing_and_stopping_wipe_roots_and_keys(tmp_path, ending):
    async with local_node(tmp_path) as node, AsyncClient(node.profile()) as kms:
        await kms.create_key("payments")
        await kms.encrypt("payments", b"data")
        roots = node.roots()
        buffers = [each.reveal() for each in (*roots._roots.values(), *roots._keks.values(), roots._seal._key)]
        assert [any(buffer) for buffer in buffers] == [True] * 3
        await (kms.seal("node-1") if ending == "seal" else node.stop())
        assert [any(buffer) for buffer in buffers] == [False] * 3


async def test_a_passphrase_costs_64_mib_and_3_passes_by_default(tmp_path):
    store = RootStore(tmp_path, SealFactory(SealSection(mode="passphrase"), "test", "node-1"), "test", "node-1")
    await store.unseal(PASSPHRASE)
    parameters, _ = read_header((tmp_path / "roots.sealed").read_bytes())
    assert (parameters.memory_kib, parameters.passes) == (64 * 1024, 3)


READ_KEY_ATTRIBUTES = """
import sys, pkcs11
module, pin, label = sys.argv[1:]
with pkcs11.lib(module).get_token(token_label="qkms").open(user_pin=pin) as session:
    key = session.get_key(label=label)
    print(key[pkcs11.Attribute.SENSITIVE], key[pkcs11.Attribute.EXTRACTABLE])
"""


@pytest.mark.parametrize("mode", ["pkcs11 with a PIN file"], indirect=True)
def test_the_key_in_the_token_cannot_be_copied(tmp_path, mode):
    RootStore(tmp_path, SealFactory(mode.section, "test", "node-1"), "test", "node-1").wipe()
    arguments = [str(mode.section.module), softhsm.PIN.decode(), mode.section.key_label]
    assert subprocess.check_output([sys.executable, "-c", READ_KEY_ATTRIBUTES, *arguments]) == b"True False\n"
