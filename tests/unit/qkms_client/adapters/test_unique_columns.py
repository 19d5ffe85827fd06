"""A unique encrypted column stays unique while its index key has several versions."""

import threading
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest
import sqlalchemy as sa
from sqlalchemy import orm
from sqlalchemy.dialects import mysql, postgresql, sqlite
from sqlalchemy.exc import DBAPIError, IntegrityError, InvalidRequestError

from basics.unique_keys import create_key
from qkms_client.sqlalchemy import EncryptedString, Reencryption, blind_index, reencrypt, writes
from qkms_dev.cluster.waits import patient
from sdk_rigs.adapter_guides import count_calls

pytestmark = [pytest.mark.node, pytest.mark.slow]

ADA = "ada@example.com"
BOB = "bob@example.com"
with_servers = pytest.mark.parametrize("create_engine", ["postgresql", "mariadb"], indirect=True)


@pytest.fixture
def db(kms, engine):
    key = create_key(kms, allow_leases=True)
    index_key = create_key(kms, "HMAC_SHA256", allow_older_versions=True)

    def create(*before, default=1, **options):
        """The unique index has the columns `before` in front of the address."""
        users = sa.Table(
            "users",
            sa.MetaData(),
            sa.Column("id", sa.Integer, primary_key=True),
            sa.Column("tenant", sa.Integer, default=default),
            sa.Column("email", EncryptedString(kms, key, index_key=index_key)),
        )
        sa.Index("ix", *(users.c[name] for name in before), blind_index(users.c.email), unique=True, **options)
        users.create(engine)
        return users

    def run(statement, parameters=None):
        with orm.Session(engine) as session, session.begin():
            session.execute(statement, parameters)

    def read(users):
        with engine.connect() as connection:
            return connection.execute(sa.select(users.c.tenant, users.c.email).order_by(users.c.id)).all()

    return SimpleNamespace(
        create=create, run=run, read=read, rotate=lambda: kms.rotate_key(index_key), key=index_key
    )


def test_no_kind_of_write_adds_a_duplicate_after_a_rotation(db, engine):
    class User:
        pass

    users = db.create()
    orm.registry().map_imperatively(User, users)
    for email in (ADA, BOB):
        db.run(users.insert().values(email=email))
        db.rotate()
    with engine.connect() as connection:
        bob = connection.scalar(sa.select(sa.func.max(users.c.id)))  # PostgreSQL's sequence has skipped a number.
    literal = sa.bindparam("new", ADA, users.c.email.type, literal_execute=True)
    statements = [
        (users.insert().values(email=ADA), None),
        (users.insert(), [{"email": "new"}, {"email": BOB}]),
        (users.insert().values([{"email": "new"}, {"email": ADA}]), None),
        (users.insert().values(email=literal), None),
        (sa.insert(User), [{"email": ADA}]),
        (sa.update(User), [{"id": bob, "email": ADA}]),
        (sa.update(User).where(User.email == BOB).values(email=ADA), None),
        (sa.update(alias := users.alias()).where(alias.c.id == bob).values(email=ADA), None),
        (sa.lambda_stmt(lambda: users.insert()), {"email": ADA}),
    ]
    if engine.name == "postgresql":
        statements.append(
            (sa.select(users.insert().values(tenant=1, email=ADA).returning(users.c.id).cte()), None)
        )
    for write in statements * 2:  # compiled, then cached
        with pytest.raises(IntegrityError):
            db.run(*write)
    with orm.Session(engine) as session:
        session.add(User(email=ADA))
        with pytest.raises(IntegrityError):
            session.flush()
    insert = (
        {"sqlite": sqlite, "postgresql": postgresql, "mysql": mysql}[engine.name].insert(users).values(email=ADA)
    )
    if engine.name == "mysql":
        db.run(insert.on_duplicate_key_update(tenant=2))
    else:
        db.run(insert.on_conflict_do_update(index_elements=[blind_index(users.c.email)], set_={"tenant": 2}))
    db.run(users.insert().values(email="new"))
    assert db.read(users) == [(2, ADA), (1, BOB), (1, "new")]
    assert reencrypt(engine, users.c.email) == Reencryption(2, 0, {})


def test_a_default_that_runs_a_query_hides_no_duplicate(db):
    users = db.create(default=lambda context: context.connection.scalar(sa.select(1)))
    db.run(users.insert().values(email=ADA))
    db.rotate()
    with pytest.raises(IntegrityError):
        db.run(users.insert().values(email=ADA))


@pytest.mark.parametrize("create_engine", ["sqlite"], indirect=True)
def test_a_release_of_sqlalchemy_that_hides_the_statement_stops_the_write(db, monkeypatch):
    users = db.create()
    monkeypatch.setattr(writes, "find_execution", lambda: None)
    for _ in range(2):
        with pytest.raises(InvalidRequestError, match="not safe with SQLAlchemy"):
            db.run(users.insert().values(email=ADA))


def test_each_tenant_is_checked_by_its_own_rows(db):
    users = db.create("tenant")
    for tenant in (1, 2):
        db.run(users.insert().values(tenant=tenant, email=ADA))
        db.rotate()
    db.run(users.insert(), {"tenant": 3, "email": ADA})
    for tenant in (1, 2, 3):
        with pytest.raises(IntegrityError):
            db.run(users.insert().values(tenant=tenant, email=ADA))
    db.run(users.insert().values(tenant=1, email=BOB))
    db.rotate()
    db.run(users.insert().values(tenant=1, email="new"))
    with pytest.raises(IntegrityError):  # This statement does not name its tenant.
        db.run(users.update().where(users.c.email == "new").values(email=BOB))


@pytest.mark.parametrize("create_engine", ["sqlite", "postgresql"], indirect=True)
def test_a_partial_index_is_checked_by_its_own_rows(db):
    where = sa.text("tenant = 1 OR tenant = 2")
    users = db.create(sqlite_where=where, postgresql_where=where)
    for tenant in (0, 1):
        db.run(users.insert().values(tenant=tenant, email=ADA))
        db.rotate()
    db.run(users.insert().values(email=BOB))
    with pytest.raises(IntegrityError):
        db.run(users.insert().values(email=ADA))


def test_only_a_key_with_several_versions_costs_a_query(db, kms, engine, monkeypatch):
    users = db.create()
    calls = count_calls(monkeypatch, kms, "mac", "batch")
    sa.event.listen(engine, "after_cursor_execute", lambda *facts: calls.append(facts[2].split()[0]))

    def write(email):
        calls.clear()
        db.run(users.insert().values(email=email))
        return [each for each in calls if each != "SHOW"]

    assert write("first") == ["SELECT", "mac", "INSERT"]  # It tests a stored value, once in each process.
    assert write("a") == ["mac", "INSERT"]
    db.rotate()
    looking = {
        "sqlite": ["DELETE", "SELECT"],
        "mysql": ["SELECT", "SELECT"],
        "postgresql": ["SELECT", "SAVEPOINT", "INSERT", "ROLLBACK", "RELEASE", "SELECT"],
    }[engine.name]
    assert write("b") == ["mac", "batch", *looking, "INSERT"]
    assert write("c") == ["batch", *looking, "INSERT"]
    reencrypt(engine, users.c.email)
    kms.update_key(db.key, min_encrypt_version=2)
    assert write("d") == ["batch", "INSERT"]


@pytest.mark.parametrize("create_engine", ["mariadb"], indirect=True)
def test_a_write_reads_no_other_rows_and_sees_a_reencryption_after_its_snapshot(db, engine):
    users = db.create()
    db.run(users.insert(), [{"email": str(number)} for number in range(50)])
    db.rotate()
    with engine.connect() as connection:
        scanned = sa.text("SHOW SESSION STATUS LIKE 'Handler_read_rnd_next'")
        before = int(connection.execute(scanned).one()[1])
        connection.execute(users.insert().values(email=ADA))
        assert int(connection.execute(scanned).one()[1]) - before < 50
        assert reencrypt(engine, users.c.email) == Reencryption(50, 0, {})
        with pytest.raises(IntegrityError):
            connection.execute(users.insert().values(email="7"))


@with_servers
def test_a_row_cannot_move_between_the_query_and_the_write(db, engine):
    users = db.create()
    db.run(users.insert().values(email=ADA))
    db.rotate()
    with engine.connect() as writer, engine.connect() as mover:

        @sa.event.listens_for(writer, "before_cursor_execute")
        def move(connection, cursor, statement, *_):
            if statement.startswith("INSERT"):
                with pytest.raises(DBAPIError, match=r"(?i)lock"):
                    mover.execute(sa.select(users.c.id).with_for_update(nowait=True))
                mover.rollback()

        with pytest.raises(IntegrityError):
            writer.execute(users.insert().values(email=ADA))


@pytest.mark.parametrize("create_engine", ["postgresql"], indirect=True)
def test_the_query_uses_the_schema_of_its_statement_and_raises_the_errors_of_the_database(db, engine):
    users = db.create()
    db.run(users.insert().values(email=ADA))
    db.rotate()
    insert = users.insert().values(email=ADA).execution_options(schema_translate_map={None: "acme"})
    with pytest.raises(sa.exc.ProgrammingError, match=r"acme\.users") as caught:
        db.run(insert)
    assert ADA not in str(caught.value)
    db.run(sa.text("CREATE SCHEMA acme; ALTER TABLE users SET SCHEMA acme"))
    with pytest.raises(IntegrityError):
        db.run(insert)


@pytest.mark.parametrize("way", ["insert", "upsert", "autocommit"])
def test_a_write_waits_for_an_open_transaction_from_before_the_rotation(db, engine, way):
    if (way, engine.name) == ("autocommit", "sqlite"):
        way = "insert"  # SQLite's lock ends with each statement.
    users = db.create()
    insert = {"sqlite": sqlite, "postgresql": postgresql, "mysql": mysql}[engine.name].insert(users)
    insert = insert.values(email=ADA)
    if way == "upsert" and engine.name == "mysql":
        insert = insert.on_duplicate_key_update(tenant=2)
    elif way == "upsert":
        insert = insert.on_conflict_do_update(index_elements=[blind_index(users.c.email)], set_={"tenant": 2})
    other = engine.execution_options(**{"isolation_level": "AUTOCOMMIT"} if way == "autocommit" else {})
    is_waiting = threading.Event()

    @sa.event.listens_for(other, "before_cursor_execute")
    def note(connection, cursor, statement, *_):
        if statement.startswith(("INSERT", "DELETE")) or "SHARE" in statement:
            is_waiting.set()

    def write():
        with other.begin() as connection:
            connection.execute(insert)

    with ThreadPoolExecutor(1) as pool, engine.connect() as first:
        first.execute(users.insert().values(email=ADA))
        db.rotate()
        db.rotate()
        second = pool.submit(write)
        assert is_waiting.wait(patient(10))
        first.commit()
    assert isinstance(second.exception(), type(None) if way == "upsert" else IntegrityError)
    assert db.read(users) == [(2 if way == "upsert" else 1, ADA)]


@with_servers
def test_a_row_that_is_newer_than_the_snapshot_is_no_less_unique(db, engine):
    users = db.create()
    with engine.connect().execution_options(isolation_level="REPEATABLE READ") as connection:
        assert connection.execute(users.select()).all() == []
        db.run(users.insert().values(email=ADA))
        db.rotate()
        with pytest.raises(IntegrityError):
            connection.execute(users.insert().values(email=ADA))
