"""A program that uses the SDK with the libraries of the Python that runs it; see test_lowest_versions.py.

    python sdk_tour.py STEP

The profiles are in QKMS_PROFILE (a service), PEER_PROFILE (another) and OPERATOR_PROFILE. Needs only the SDK.
"""

import ast
import asyncio
import inspect
import io
import os
import pickle
import pkgutil
import subprocess
import sys
import uuid
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from importlib import import_module
from pathlib import Path
from queue import Queue

import click
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import load_der_public_key

import qkms
import qkms_client
from qkms.v1 import key_pb2
from qkms_client import AsyncClient, Client, batch, errors, load_profile

LIBRARIES = ("click", "cryptography", "google", "grpc", "h2", "jwt", "OpenSSL", "sqlalchemy")
NEED_EXTRAS = ("qkms_client.console", "qkms_client.testing")
OTHER_SYSTEMS = ("qkms.system.macos", "qkms.system.windows")
CONTEXT = {"tenant": "acme"}
QKMS = Path(sys.executable).with_name("qkms")


@contextmanager
def raises(kind):
    caught = []
    try:
        yield caught
    except kind as error:
        caught.append(error)
    assert caught, f"no {kind.__name__}"


def create(kms, **settings):
    return kms.create_key(f"tour-{uuid.uuid4()}", **settings).name.removeprefix("keys/")


def list_modules():
    for package in (qkms, qkms_client):
        top = Path(package.__file__).parent
        for path in sorted(top.rglob("*.py")):
            name = ".".join(path.relative_to(top.parent).with_suffix("").parts).removesuffix(".__init__")
            if not name.startswith(NEED_EXTRAS + OTHER_SYSTEMS) and not name.endswith("__main__"):
                yield name, path


def list_library_names(path):
    """The names that a module imports from LIBRARIES or looks up in them, also in functions that no step calls."""
    nodes = list(ast.walk(ast.parse(path.read_text())))
    imported = {}
    for node in nodes:
        if isinstance(node, ast.Import):
            imported |= {alias.asname or alias.name: alias.name for alias in node.names}
        elif isinstance(node, ast.ImportFrom):
            imported |= {alias.asname or alias.name: f"{node.module}.{alias.name}" for alias in node.names}
    names = set(imported.values())
    for node in nodes:
        if isinstance(node, ast.Attribute):
            first, *rest = ast.unparse(node).split(".")
            if first in imported and all(map(str.isidentifier, rest)):
                names.add(".".join([imported[first], *rest]))
    return {name for name in names if name.partition(".")[0] in LIBRARIES}


def import_everything():
    missing = []
    for module, path in list_modules():
        import_module(module)
        if module.endswith("_pb2_grpc"):
            continue
        for name in list_library_names(path):
            try:
                pkgutil.resolve_name(name)
            except ImportError, AttributeError:
                missing.append(f"{module} uses {name}")
    assert not missing, missing
    request = key_pb2.CreateKeyRequest(key_id="a", labels={"b": "c"})
    assert pickle.loads(pickle.dumps(request)) == request  # noqa: S301


def show_every_help():
    from click.testing import CliRunner

    from qkms_client.agent.main import main as agent
    from qkms_client.cli.main import main as cli

    def walk(command, path):
        yield path
        if isinstance(command, click.Group):
            for name, below in command.commands.items():
                yield from walk(below, [*path, name])

    for program in (cli, agent):
        for path in walk(program, []):
            done = CliRunner().invoke(program, [*path, "--help"])
            assert done.exit_code == 0, (path, done.output)
            assert "Usage:" in done.output, path


def use_client():
    with Client.from_profile() as kms:
        key = create(kms, labels={"a": "b"}, rotation_period=timedelta(days=30), allow_leases=True)
        assert kms.get_key(key).rotation_period == timedelta(days=30)
        assert f"keys/{key}" in [one.name for one in kms.list_keys()]
        old = kms.encrypt(key, b"text", context=CONTEXT)
        with kms.watch_keys(key) as events:
            kms.rotate_key(key)
            assert next(iter(events)).name.startswith(f"keys/{key}")
        assert kms.rewrap(key, old.ciphertext, context=CONTEXT).version > old.version
        kms.update_key(key, labels={"c": "d"})
        assert dict(kms.get_key(key).labels) == {"c": "d"}

        good, bad = kms.batch(
            [batch.decrypt(key, old.ciphertext, context=CONTEXT), batch.decrypt(key, old.ciphertext)]
        )
        assert good.plaintext == b"text"
        assert isinstance(bad, errors.CiphertextRejected)

        local = kms.leased_key(key).encrypt(b"text", context=CONTEXT).ciphertext
        assert kms.decrypt(key, local, context=CONTEXT).plaintext == b"text"

        content = os.urandom(200_000)
        sealed = io.BytesIO()
        opened = io.BytesIO()
        kms.seal_file(key, io.BytesIO(content), sealed)
        kms.open_file(io.BytesIO(sealed.getvalue()), opened)
        assert opened.getvalue() == content

        with raises(errors.VersionConflict) as caught:
            kms.rotate_key(key, expected_primary_version=old.version)
        assert caught[0].metadata["expected"] == str(old.version)
        with raises(errors.QkmsError) as caught:
            create(kms, rotation_period=timedelta(days=30_000))
        assert "rotation_period" in [one.field for one in caught[0].fields]

        signer = create(kms, algorithm="ED25519")
        signature = kms.sign(signer, b"text").signature
        load_der_public_key(kms.get_public_key(signer).public_key).verify(signature, b"text")
        for algorithm in ("ECDSA_P256_SHA256", "ML_DSA_65"):
            assert kms.get_public_key(create(kms, algorithm=algorithm)).jwk()["use"] == "sig"


def use_async_client():
    async def run():
        async with AsyncClient.from_profile() as kms:
            key = await kms.create_key(f"tour-{uuid.uuid4()}")
            texts = [b"%d" % number for number in range(50)]
            encrypted = await asyncio.gather(*(kms.encrypt(key, text) for text in texts))
            decrypted = await asyncio.gather(*(kms.decrypt(key, one.ciphertext) for one in encrypted))
            assert [one.plaintext for one in decrypted] == texts
            async with kms.watch_keys(key) as events:
                await kms.rotate_key(key)
                assert (await anext(aiter(events))).name.startswith(key.name)

    asyncio.run(run())


def encrypt_a_megabyte():
    import_module("qkms_client.transport.sender").PROBE_S = 60  # on a busy machine the SDK would give up the port
    profile = replace(load_profile(), endpoints={"node-1": os.environ["ADDRESS"]}, pin_endpoints=True)
    with Client(profile) as kms:
        key = create(kms)
        for _ in range(100):
            kms.encrypt(key, bytes(10_000))


def list_everything():
    """Calls every method that lists something and needs no argument."""
    with Client.from_profile(os.environ["OPERATOR_PROFILE"]) as kms:
        for method in (getattr(kms, name) for name in dir(Client) if name.startswith("list_")):
            if all(one.default is not one.empty for one in inspect.signature(method).parameters.values()):
                found = method()
                assert repr(list(found) if isinstance(found, Iterable) else found)


def sign_with_key_objects():
    import jwt

    from qkms_client.jwt import JwtSigner
    from qkms_client.key_objects import load_private_key

    name = x509.Name.from_rfc4514_string("CN=tour")
    now = datetime.now(UTC)
    with Client.from_profile() as kms:
        for algorithm, alg in (("ECDSA_P256_SHA256", "ES256"), ("RSA_2048", "RS256"), ("ED25519", "EdDSA")):
            key = create(kms, algorithm=algorithm)
            private = load_private_key(kms, key)
            builder = x509.CertificateBuilder(name, name, private.public_key(), 1, now, now + timedelta(days=1))
            certificate = builder.sign(private, None if alg == "EdDSA" else SHA256())
            certificate.verify_directly_issued_by(certificate)
            token = JwtSigner(kms, key).encode({"sub": "a"})
            assert jwt.decode(token, jwt.Key.load(private.public_key(), alg)) == {"sub": "a"}


def encrypt_a_column():
    from sqlalchemy import create_engine, select
    from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

    from qkms_client.sqlalchemy import EncryptedString

    with Client.from_profile() as kms, create_engine("sqlite://").begin() as database:
        kind = EncryptedString(
            kms, create(kms), index_key=create(kms, algorithm="HMAC_SHA256", allow_older_versions=True)
        )

        class Base(DeclarativeBase):
            pass

        class User(Base):
            __tablename__ = "users"
            id: Mapped[int] = mapped_column(primary_key=True)
            email: Mapped[str | None] = mapped_column(kind)

        users = User.__table__
        users.create(database)
        database.execute(users.insert(), [{"email": "a@example.com"}, {"email": "b@example.com"}])
        found = database.execute(select(users).where(users.c.email == "b@example.com")).all()
        assert found == [(2, "b@example.com")]

        prefix = create(kms)
        kms.create_key(f"{prefix}-7")

        class Contact(Base):
            __tablename__ = "contacts"
            __table_args__ = ({"sqlite_autoincrement": True},)
            id: Mapped[int] = mapped_column(primary_key=True)
            email: Mapped[str] = mapped_column(EncryptedString(kms, prefix + "-{id}"))

        contacts = Contact.__table__
        contacts.create(database)
        database.execute(contacts.insert().values(id=7, email="a@example.com"))
        database.execute(contacts.update().where(contacts.c.id == 7).values(email="c@example.com"))
        assert database.execute(select(contacts)).all() == [(7, "c@example.com")]


def run_command(*arguments, stdin=b"", status=0):
    done = subprocess.run([QKMS, *arguments], input=stdin, capture_output=True)
    assert done.returncode == status, (arguments, done.returncode, done.stderr)
    assert status or b"Warning" not in done.stderr, done.stderr
    return done.stderr if status else done.stdout


def use_command_line():
    key = f"tour-{uuid.uuid4()}"
    run_command("keys", "create", key, "--algorithm", "aes_256_gcm", "--label", "a=b")
    ciphertext = run_command("encrypt", key, "--context", "tenant=acme", stdin=b"text")
    assert run_command("decrypt", key, "--context", "tenant=acme", stdin=ciphertext) == b"text"
    assert b"CIPHERTEXT_REJECTED" in run_command("decrypt", key, stdin=ciphertext, status=6)
    assert b"--algorithm" in run_command("keys", "create", key, "--algorithm", "rot13", status=2)
    assert b'"node-1"' in run_command("--profile", os.environ["OPERATOR_PROFILE"], "--json", "status")


def agree_on_a_session():
    with (
        Client.from_profile() as kms,
        Client.from_profile(os.environ["PEER_PROFILE"]) as peer,
        ThreadPoolExecutor() as pool,
    ):
        announced = Queue()
        joined = pool.submit(
            lambda: peer.join_session(announced.get(timeout=60), initiator="*", require_authentication=True)
        )
        opened = kms.open_session(peer.principal, announce=announced.put, require_authentication=True)
        assert opened.send_key() == joined.result().receive_key()


def import_and_export():
    with Client.from_profile(os.environ["OPERATOR_PROFILE"]) as kms:
        key = create(kms, exportable=True)
        material = kms.export_version(key, kms.get_key(key).primary_version).material
        assert kms.import_version(key, material).grade is qkms_client.Grade.IMPORTED


def verify_an_audit_export():
    operator = ("--profile", os.environ["OPERATOR_PROFILE"])
    run_command(*operator, "audit", "anchor", "node-1")
    run_command(*operator, "audit", "export", "export")
    run_command(*operator, "audit", "verify", "export")


def log_in():
    """Needs the variables of a login in place of QKMS_PROFILE."""
    with Client.from_profile() as kms:
        assert kms.login().principal.endswith("/dev-pod")
        assert len(kms.random_bytes(8)) == 8


def use_memory_server():
    from qkms.crypto.passphrase import Argon2Parameters, passphrase_keys
    from qkms_client.testing import MemoryServer

    with MemoryServer() as server, server.client("payments") as kms:
        key = create(kms)
        assert kms.decrypt(key, kms.encrypt(key, b"text")).plaintext == b"text"
        # This extra brings cryptography 50, under which two threads that run Argon2id at once deadlock.
        parameters = [Argon2Parameters(bytes(16), 65_536, 3, 4)] * 6
        with ThreadPoolExecutor(3) as pool:
            assert len({keys.check for keys in pool.map(passphrase_keys, [b"words"] * 6, parameters)}) == 1


if __name__ == "__main__":
    globals()[sys.argv[1]]()
