"""The part `sdk` of `bench-api`: what a service pays for its calls, in its own process and at the server.

The peers are what such a service would use otherwise: hvac or aiohttp with Vault, and Tink with a local key.
A peer that is not installed is left out.
"""

import asyncio
import base64
import hmac
import os
import ssl
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, contextmanager
from datetime import timedelta
from functools import partial
from importlib import import_module
from importlib.util import find_spec
from itertools import batched
from typing import Any

from qkms_chaos.bench.api.steps import OURS, Loads, repeat_step
from qkms_chaos.bench.api.vault import Vault
from qkms_chaos.bench.api.work import BATCH_ITEMS, DATA
from qkms_chaos.bench.measure.load import CallsRefused
from qkms_client import AsyncClient, Client, Profile, QkmsError, batch

SDK = "sdk"
TASKS = 32
CALLS_PER_TASK = 10
ROWS = 500

SINGLE = "one encryption"
NEW_CLIENT = "one encryption with a new client"
_SIZES = ((8, 256), (BATCH_ITEMS, 256), (500, 256))
BATCHES = {
    f"batch of {count} {work}{'' if size == len(DATA) else f' of {size:,} bytes'}": (work, count, size)
    for work, sizes in {
        "encryptions": (*_SIZES, (5_000, 16), (BATCH_ITEMS, 16_384)),
        "decryptions": _SIZES,
        "derived keys": _SIZES,
        "encryptions with contexts": _SIZES,
        "signatures": _SIZES[-1:],
    }.items()
    for count, size in sizes
}
"""The work of each batch, the number of its items, and the bytes of each."""
_MOST_IN_VAULT = 1_000
"""A longer batch takes several requests to Vault, which limits the JSON of one."""
CONCURRENT = f"{TASKS} async tasks"
LEASED = "encryption with a leased key"
COLUMN = "insert and read an encrypted column"
INDEXED = "insert into an indexed column"
READ_SHARED = "read a column with one key"
READ_OWN = "read a column with a key for each customer"
READ_FIRST = "the same with a new client, which has no leases"
CUSTOMERS = 10_000
ORM_ROWS = {"insert and read one object of the ORM": 1, "insert and read 100 objects of the ORM": 100}
ITEMS = {
    SINGLE: 1,
    NEW_CLIENT: 1,
    **{title: count for title, (_, count, _) in BATCHES.items()},
    CONCURRENT: TASKS * CALLS_PER_TASK,
    **dict.fromkeys((LEASED, COLUMN, INDEXED), ROWS),
    **ORM_ROWS,
    **dict.fromkeys((READ_SHARED, READ_OWN, READ_FIRST), CUSTOMERS),
}
"""How many items one step of each row has."""

_Steps = dict[str, Callable[[], object]]


@contextmanager
def sdk_loads(profile: Profile, node_pid: int, vault: Vault | None, seconds: float) -> Iterator[Loads]:
    """Connects the clients, and yields their loads. The servers must have the keys of `work.KEYS`."""
    loads: Loads = {}

    def add(name: str, steps: _Steps, *servers: int) -> None:
        for title, step in steps.items():
            loads.setdefault(title, {})[name] = partial(repeat_step, step, ITEMS[title], servers, seconds)

    with asyncio.Runner() as runner, ExitStack() as stack:
        add(OURS, _use_sdk(stack, runner, profile), node_pid)
        if vault and find_spec("hvac"):
            add("hvac", _use_hvac(stack, vault), *vault.endpoint.pids)
        if vault and find_spec("aiohttp"):
            add("aiohttp", _use_aiohttp(stack, runner, vault), *vault.endpoint.pids)
        if find_spec("tink"):
            add("Tink", _use_tink(stack))
        yield loads


def _use_sdk(stack: ExitStack, runner: asyncio.Runner, profile: Profile) -> _Steps:
    kms = stack.enter_context(Client(profile))
    concurrent = AsyncClient(profile)
    stack.callback(lambda: runner.run(concurrent.close()))
    kms.create_key("leased", allow_leases=True)
    kms.create_key("index", algorithm="HMAC_SHA256", allow_older_versions=True)
    leased = kms.leased_key("leased")
    ciphertext = kms.encrypt("aes", DATA).ciphertext

    build: dict[str, Callable[[bytes, str], batch.Item[Any]]] = {
        "encryptions": lambda data, _: batch.encrypt("aes", data),
        "decryptions": lambda *_: batch.decrypt("aes", ciphertext),
        "derived keys": lambda _, record: batch.derive_key("aes", {"record": record}),
        "encryptions with contexts": lambda data, record: batch.encrypt(
            "derived", data, context={"record": record}
        ),
        "signatures": lambda data, _: batch.sign("p256", data),
    }

    def send(work: str, data: bytes, records: list[str]) -> None:
        for result in kms.batch([build[work](data, record) for record in records]):
            if isinstance(result, QkmsError):
                raise CallsRefused(f"an item of a batch failed: {result}")

    def call_once() -> None:
        with Client(profile) as new:
            new.encrypt("aes", DATA)

    steps: _Steps = {
        SINGLE: lambda: kms.encrypt("aes", DATA),
        NEW_CLIENT: call_once,
        **_list_batches(send),
        CONCURRENT: lambda: runner.run(_call_in_tasks(lambda: concurrent.encrypt("aes", DATA))),
        LEASED: lambda: [leased.encrypt(DATA, context={"tenant": "acme"}) for _ in range(ROWS)],
    }
    if find_spec("sqlalchemy"):
        column = partial(import_module("qkms_client.sqlalchemy").EncryptedBytes, kms, "leased")
        steps[COLUMN] = _use_table(stack, "ours", column(), reads=True)
        steps[INDEXED] = _use_table(stack, "ours_indexed", column(index_key="index"), reads=False)
        steps |= _use_orm(stack, "our_objects", column())
        steps |= _use_listings(stack, kms)
    return steps


def _list_batches(send: Callable[[str, bytes, list[str]], None]) -> _Steps:
    return {
        title: partial(send, work, os.urandom(size), [f"record-{number}" for number in range(count)])
        for title, (work, count, size) in BATCHES.items()
    }


def _connect_hvac(stack: ExitStack, vault: Vault) -> Any:
    variables = vault.client_variables
    session = stack.enter_context(import_module("requests").Session())
    session.trust_env = False  # a proxy must not get these calls
    session.verify = variables["VAULT_CACERT"]
    return import_module("hvac").Client(variables["VAULT_ADDR"], vault.token, session=session)


def _use_hvac(stack: ExitStack, vault: Vault) -> _Steps:
    client = _connect_hvac(stack, vault)
    transit = client.secrets.transit
    ciphertext = transit.encrypt_data("aes", _encode(DATA))["data"]["ciphertext"]

    def call_once() -> None:
        with ExitStack() as own:
            _connect_hvac(own, vault).secrets.transit.encrypt_data("aes", _encode(DATA))

    # For each work: the path, an item, and the field of a result that a program would decode.
    requests: dict[str, tuple[str, Callable[[bytes, str], dict[str, str]], str]] = {
        "encryptions": ("encrypt/aes", lambda data, _: {"plaintext": _encode(data)}, ""),
        "decryptions": ("decrypt/aes", lambda *_: {"ciphertext": ciphertext}, "plaintext"),
        # Vault derives no keys for its callers, so they take HMACs.
        "derived keys": ("hmac/hmac", lambda _, record: {"input": _encode(record.encode())}, "hmac"),
        "encryptions with contexts": (
            "encrypt/derived",
            lambda data, record: {"plaintext": _encode(data), "context": _encode(record.encode())},
            "",
        ),
        "signatures": ("sign/p256", lambda data, _: {"input": _encode(data)}, ""),
    }

    def send(work: str, data: bytes, records: list[str]) -> None:
        path, build, decoded = requests[work]
        for part in batched(records, _MOST_IN_VAULT, strict=False):
            response = client.write_data(
                f"transit/{path}", data={"batch_input": [build(data, each) for each in part]}
            )
            for result in response["data"]["batch_results"] if decoded else ():
                base64.b64decode(result[decoded].rpartition(":")[2])

    return {
        SINGLE: lambda: transit.encrypt_data("aes", _encode(DATA)),
        NEW_CLIENT: call_once,
        **_list_batches(send),
    }


def _use_aiohttp(stack: ExitStack, runner: asyncio.Runner, vault: Vault) -> _Steps:
    variables = vault.client_variables
    tls = ssl.create_default_context(cafile=variables["VAULT_CACERT"])

    async def connect() -> Any:
        return import_module("aiohttp").ClientSession(
            variables["VAULT_ADDR"], headers={"X-Vault-Token": vault.token}, raise_for_status=True
        )

    session = runner.run(connect())
    stack.callback(lambda: runner.run(session.close()))

    async def encrypt() -> object:
        async with session.post("/v1/transit/encrypt/aes", json={"plaintext": _encode(DATA)}, ssl=tls) as response:
            return await response.json()

    return {CONCURRENT: lambda: runner.run(_call_in_tasks(encrypt))}


def _use_tink(stack: ExitStack) -> _Steps:
    aead = import_module("tink.aead")
    aead.register()
    cipher = import_module("tink").new_keyset_handle(aead.aead_key_templates.AES256_GCM).primitive(aead.Aead)
    steps: _Steps = {LEASED: lambda: [cipher.encrypt(DATA, b"tenant=acme") for _ in range(ROWS)]}
    if not find_spec("sqlalchemy"):
        return steps
    import sqlalchemy as sa

    index_key = os.urandom(32)

    class Encrypted(sa.TypeDecorator[bytes]):
        impl = sa.LargeBinary
        cache_ok = True

        def process_bind_param(self, value: Any, dialect: Any) -> Any:
            return cipher.encrypt(value, b"column")

        def process_result_value(self, value: Any, dialect: Any) -> Any:
            return cipher.decrypt(value, b"column")

    class Indexed(Encrypted):
        cache_ok = True

        def process_bind_param(self, value: Any, dialect: Any) -> Any:
            return hmac.digest(index_key, value, "sha256") + cipher.encrypt(value, b"column")

    steps[COLUMN] = _use_table(stack, "theirs", Encrypted(), reads=True)
    steps[INDEXED] = _use_table(stack, "theirs_indexed", Indexed(), reads=False)
    return steps | _use_orm(stack, "their_objects", Encrypted())


def _use_table(stack: ExitStack, name: str, column_type: Any, *, reads: bool) -> Callable[[], None]:
    """Returns a step that inserts distinct values into a table of SQLite in memory, and then rolls back."""
    import sqlalchemy as sa

    engine = sa.create_engine("sqlite://")
    stack.callback(engine.dispose)
    table = sa.Table(name, sa.MetaData(), sa.Column("value", column_type))
    table.create(engine)
    rows = [{"value": os.urandom(len(DATA))} for _ in range(ROWS)]

    def step() -> None:
        with engine.connect() as connection:
            connection.execute(table.insert(), rows)
            if reads:
                connection.execute(table.select()).all()

    return step


def _use_listings(stack: ExitStack, kms: Client) -> _Steps:
    """Returns steps that read one value of each customer from SQLite in memory. No lease ends between them."""
    import sqlalchemy as sa

    from qkms_client.sqlalchemy import EncryptedBytes

    for customer in range(CUSTOMERS):
        kms.create_key(f"customer-{customer}", allow_leases=True, max_staleness=timedelta(hours=1))
    engine = sa.create_engine("sqlite://")
    stack.callback(engine.dispose)
    connection = stack.enter_context(engine.connect())
    clients = [stack.enter_context(Client(kms.profile))]
    table = sa.Table(
        "listed",
        sa.MetaData(),
        sa.Column("customer", sa.Integer),
        sa.Column("shared", EncryptedBytes(lambda: clients[-1], "leased")),
        sa.Column("own", EncryptedBytes(lambda: clients[-1], "customer-{customer}")),
    )
    table.create(connection)
    rows = [{"customer": each, "shared": DATA, "own": DATA} for each in range(CUSTOMERS)]
    connection.execute(table.insert(), rows)

    def read(column: str) -> None:
        connection.scalars(sa.select(table.c[column])).all()

    def read_first() -> None:
        clients.append(Client(kms.profile))
        read("own")
        clients.pop().close()

    return {READ_SHARED: partial(read, "shared"), READ_OWN: partial(read, "own"), READ_FIRST: read_first}


def _use_orm(stack: ExitStack, name: str, column_type: Any) -> _Steps:
    """Returns steps that add objects to a session, load them again from SQLite in memory, and then roll back."""
    import sqlalchemy as sa
    from sqlalchemy import orm

    class Base(orm.DeclarativeBase):
        pass

    class Row(Base):
        __tablename__ = name
        id = orm.mapped_column(sa.Integer, primary_key=True)
        value = orm.mapped_column(column_type)

    engine = sa.create_engine("sqlite://")
    stack.callback(engine.dispose)
    Base.metadata.create_all(engine)

    def step(count: int) -> None:
        with orm.Session(engine) as session:
            session.add_all(Row(id=number, value=DATA) for number in range(count))
            session.flush()
            session.expunge_all()
            session.scalars(sa.select(Row)).all()

    return {title: partial(step, count) for title, count in ORM_ROWS.items()}


async def _call_in_tasks(call: Callable[[], Awaitable[object]]) -> None:
    async def repeat() -> None:
        for _ in range(CALLS_PER_TASK):
            await call()

    await asyncio.gather(*(repeat() for _ in range(TASKS)))


def _encode(data: bytes) -> str:
    return base64.b64encode(data).decode()
