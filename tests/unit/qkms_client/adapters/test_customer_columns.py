"""Columns with a key for each customer: writes, erasures, re-encryption, migrations and the stored format."""

import pickle
import sys
from datetime import timedelta
from hashlib import sha256
from pathlib import Path
from runpy import run_path
from types import SimpleNamespace
from uuid import uuid4

import pytest
import sqlalchemy as sa
from alembic.autogenerate import produce_migrations, render_python_code
from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy import orm
from sqlalchemy.dialects import postgresql, sqlite
from sqlalchemy.exc import ArgumentError, DBAPIError, IntegrityError, InvalidRequestError, StatementError
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

from one_node.data_loss import LosableServer
from other_servers.postgres import run_pgbouncer
from qkms_client import Client, Rule
from qkms_client import errors as e
from qkms_client.sqlalchemy import (
    Ciphertext,
    EncryptedString,
    Reencryption,
    Unreadable,
    add_customer_check,
    blind_index,
    customers,
    reencrypt,
    render_item,
    searches,
)
from qkms_client.testing import MemoryServer
from qkms_client.types.access import AuditChain
from qkms_dev.cluster.waits import patient
from sdk_rigs.adapter_guides import load_guide
from sdk_rigs.customer_tables import connect, create_keys, define_user

pytestmark = [pytest.mark.node, pytest.mark.slow, pytest.mark.filterwarnings("ignore:.*expression-based index")]

EXAMPLES = Path(__file__).parents[4] / "examples"
ADA, BOB, EVE = "ada@example.com", "bob@example.com", "eve@example.com"
ROWS = [(1, ADA), (2, BOB)]
both = pytest.mark.parametrize("create_engine", ["sqlite", "postgresql"], indirect=True)
only_sqlite = pytest.mark.parametrize("create_engine", ["sqlite"], indirect=True)
only_postgresql = pytest.mark.parametrize("create_engine", ["postgresql"], indirect=True)


@pytest.fixture
def prefix(kms):
    return create_keys(kms)


@pytest.fixture
def db(kms, prefix, engine):
    return fill(engine, define_user(kms, prefix))


@pytest.fixture
def restart(server, prefix, engine):
    """Returns the model as a new process has it, without leases."""
    clients = []

    def start(**options):
        clients.append(server.client("shop"))
        return connect(engine, define_user(clients[-1], prefix, **options))

    yield start
    for client in clients:
        client.close()


def fill(engine, model):
    model.metadata.create_all(engine)
    db = connect(engine, model)
    db.add(*ROWS)
    return db


def erase(kms, prefix, customer):
    return Unreadable(kms.erase_key(f"{prefix}-{customer}", grace=timedelta()).name, is_erased=True)


def refused_as_foreign():
    return pytest.raises(e.CiphertextRejected, match="check that the profile names the right cluster")


def build_insert(engine, model):
    return (sqlite if engine.name == "sqlite" else postgresql).insert(model)


def drop_checks(engine):
    with (
        engine.begin() as connection,
        Operations(MigrationContext.configure(connection)).batch_alter_table("users") as batch,
    ):
        for column in ("email", "note"):
            batch.drop_constraint(f"ck_{column}_customer", type_="check")


@both
def test_every_kind_of_write_uses_the_key_of_its_row(db, kms, prefix, engine, restart):
    user, table = db.User, db.User.__table__
    with orm.Session(engine) as session, session.begin():
        session.add_all([user(customer_id=3, email=EVE), user(customer_id=1, email="a")])
        session.get(user, 1).note = session.get(user, 2).note = "flushed"
    db.run(sa.update(user).where(user.customer_id == 3).values(note="by customer"))
    db.run(sa.update(user), [{"id": 4, "note": "by key"}, {"id": 2, "note": "by key"}])
    db.run(sa.update(user).where(user.id == 99).values(note="no row"))
    db.run(sa.insert(user).values([{"customer_id": 2, "email": "b"}, {"customer_id": 2, "email": "c"}]))
    db.run(table.insert().values(customer_id=sa.bindparam("c"), email=sa.bindparam("v")), {"c": 3, "v": "d"})
    upsert = build_insert(engine, user).values(customer_id=2, email="b")
    db.run(upsert.on_conflict_do_update(index_elements=[blind_index(user.email)], set_={"note": "upserted"}))
    db.run(sa.update(user).where(user.id == 6).values(customer_id=1, email="moved"))
    gone = erase(kms, prefix, 1)
    later = restart()
    assert later.run(sa.select(later.User.email, later.User.note).order_by("id")) == [
        (gone, gone),
        (BOB, "by key"),
        (EVE, "by customer"),
        (gone, gone),
        ("b", "upserted"),
        (gone, None),
        ("d", None),
    ]


@both
def test_a_write_that_names_no_single_customer_shows_one_that_does(db):
    user = db.User
    for statement in (
        sa.update(user).values(note="secret"),
        sa.update(user).where(user.email == ADA).values(note="secret"),
        sa.update(user).where((user.customer_id == 1) | (user.id == 2)).values(note="secret"),
        sa.insert(user).values(note="secret"),
        sa.insert(user).values(customer_id=sa.select(1).scalar_subquery(), note="secret"),
        sa.insert(user).values([{"customer_id": 1, "note": "secret"}, {"customer_id": 2, "note": "secret"}]),
        sa.select(sa.insert(user).values(customer_id=1, note="secret").returning(user.id).cte()),
    ):
        with pytest.raises(StatementError, match=r"update\(Model\)\.where\(Model\.customer_id == 7\)") as caught:
            db.run(statement)
        assert "secret" not in str(caught.value)
    with pytest.raises(e.InvalidField, match="an integer from 0 on"):
        db.add((-1, EVE))
    with pytest.raises(e.KeyNotFound):
        db.add((4, EVE))
    assert db.run("SELECT count(*), count(note) FROM users") == [(2, 0)]


@both
def test_no_statement_leaves_a_value_in_the_row_of_another_customer(db, engine):
    user = db.User
    upsert = build_insert(engine, user).values(id=1, customer_id=2, email=EVE)
    for statement in (
        sa.update(user).where(user.id == 1).values(customer_id=2),
        sa.update(user).where(user.id == 1).values(customer_id=2, note="new"),
        sa.update(user).where(user.customer_id == 1).values(customer_id=user.customer_id + 1, email=EVE),
        upsert.on_conflict_do_update(index_elements=["id"], set_={"email": upsert.excluded.email}),
        upsert.on_conflict_do_update(index_elements=["id"], set_={"note": "new"}),
        "UPDATE users SET customer_id = NULL",
        "UPDATE users SET customer_id = -customer_id",
        "UPDATE users SET customer_id = 11 WHERE id = 1",
        "UPDATE users SET note = (SELECT email FROM users WHERE id = 2)",
    ):
        with pytest.raises(DBAPIError, match=r"(?s)ck_\w+_customer.*To move a row"):
            db.run(statement)
    assert db.read() == ROWS


@both
def test_a_relabelled_copy_does_not_decrypt(db):
    [(cell,)] = db.run("DELETE FROM users WHERE id = 1 RETURNING email")
    db.run("UPDATE users SET email = :cell", {"cell": bytes(cell)[:-1] + b"2"})
    with pytest.raises(e.CiphertextRejected):
        db.read()


@only_postgresql
def test_a_row_that_moves_while_it_is_written_is_refused(db, engine):
    user = db.User
    with engine.connect() as writer:

        @sa.event.listens_for(writer, "before_cursor_execute")
        def move(connection, cursor, statement, *_):
            if statement.startswith("UPDATE"):
                db.run(sa.update(user).where(user.id == 1).values(customer_id=3, email=ADA))

        with pytest.raises(DBAPIError, match="ck_note_customer"):
            writer.execute(sa.update(user).where(user.id == 1).values(note="late"))


@both
@pytest.mark.parametrize("as_uuid", [True, False])
def test_a_uuid_names_the_customer_of_the_longest_value(kms, engine, as_uuid):
    customer = uuid4() if as_uuid else str(uuid4())
    prefix = create_keys(kms, [customer])
    db = connect(engine, define_user(kms, prefix, kind=sa.Uuid(as_uuid=as_uuid)))
    db.User.metadata.create_all(engine)
    db.add((customer, longest := "a" * 65_536))
    kms.rotate_key(f"{prefix}-{customer}")
    assert reencrypt(engine, db.User.email, customer=customer) == Reencryption(1, 0, {})
    assert (db.read(), db.find(longest)) == ([(customer, longest)], [1])


@pytest.mark.parametrize("create_engine", ["mariadb"], indirect=True)
def test_mariadb_is_refused(kms, prefix, engine):
    db = connect(engine, define_user(kms, prefix))
    for use in (lambda: db.User.metadata.create_all(engine), db.read, lambda: reencrypt(engine, db.User.email)):
        with pytest.raises(InvalidRequestError, match="needs PostgreSQL or SQLite"):
            use()


@only_sqlite
def test_models_that_cannot_be_checked_are_refused(kms, prefix, engine):
    for key, index_key in (("{id}", None), ("a-{id}-{other}", None), ("a-{id}", "index-{id}")):
        with pytest.raises(ValueError, match="customer"):
            EncryptedString(kms, key, index_key=index_key)
    with pytest.raises(ArgumentError, match="an array"):
        sa.Table("t", sa.MetaData(), sa.Column("a", sa.ARRAY(EncryptedString(kms, "a-{id}", name="t.a"))))
    with pytest.raises(ArgumentError, match="Integer or Uuid column customer_id"):
        connect(engine, define_user(kms, prefix, kind=sa.Text)).read()


@both
def test_an_erased_customer_stops_nothing_and_reencrypt_frees_the_address(db, kms, prefix, engine, restart):
    db.run(sa.update(db.User).where(db.User.id == 1).values(note="note"))
    gone = erase(kms, prefix, 1)
    db = restart()
    db.add((3, EVE))
    assert (db.find(BOB), db.find(ADA), db.read()) == ([2], [1], [(1, gone), (2, BOB), (3, EVE)])
    for use in (str, bool, "{}".format):
        with pytest.raises(e.KeyDeleted):
            use(gone)
    with pytest.raises(StatementError, match="not Unreadable"):
        db.add((2, gone))
    with pytest.raises(e.KeyDeleted):
        db.add((1, "new"))
    with pytest.raises(IntegrityError):
        db.add((3, ADA))
    assert reencrypt(engine, db.User.email, customer=2) == Reencryption(0, 0, {})
    assert reencrypt(engine, db.User.email) == Reencryption(1, 0, {}, erased=1)
    for column in (db.User.email, db.User.note):
        assert reencrypt(engine, column, customer=1) == Reencryption(0, 0, {}, erased=1)
    db = restart()
    db.add((3, ADA))
    assert db.read() == [(1, gone), (2, BOB), (3, EVE), (3, ADA)]
    with orm.Session(engine) as session, session.begin():
        session.delete(session.get(db.User, 1))


@only_sqlite
def test_the_grace_period_clears_nothing_and_counts_only_outdated_rows(
    db, kms, prefix, engine, restart, monkeypatch
):
    monkeypatch.setattr(customers, "DISABLED_S", 0)
    key = kms.erase_key(f"{prefix}-1")
    db = restart()
    assert db.read() == [(1, Unreadable(key.name, is_erased=False)), (2, BOB)]
    assert reencrypt(engine, db.User.email) == Reencryption(0, 0, {})
    kms.rotate_key(f"{prefix}-index")
    result = reencrypt(engine, db.User.email)
    assert (result.rewritten, result.remaining, result.erased) == (1, 1, 0)
    assert "run reencrypt again" in result.failed[1,]
    kms.enable_key(kms.restore_key(key))
    assert reencrypt(engine, db.User.email) == Reencryption(1, 0, {})
    assert db.read() == ROWS


@only_sqlite
def test_an_outage_or_a_missing_permission_is_no_erasure(engine, skipped_pauses):
    with MemoryServer([], timeout_s=patient(15)) as server, server.admin() as admin:
        prefix = create_keys(admin)
        fill(engine, define_user(admin, prefix))
        erase(admin, prefix, 1)
        with server.client("stranger") as stranger, pytest.raises(e.PermissionDenied):
            connect(engine, define_user(stranger, prefix)).read()
        profile = admin.profile
        admin.update_key(f"{prefix}-2", max_staleness=timedelta(milliseconds=1))
        server.cut()
        with Client(profile) as kms, skipped_pauses(), pytest.raises(e.Retryable):
            connect(engine, define_user(kms, prefix)).read()


@only_sqlite
@pytest.mark.parametrize("grace", [timedelta(), timedelta(days=1)])
@pytest.mark.parametrize(("known", "erased"), [((1,), (1,)), ((1, 2), (1,)), ((1, 2), (1, 2))])
def test_another_cluster_that_has_erased_the_same_id_is_no_erasure(db, prefix, engine, known, erased, grace):
    with MemoryServer(timeout_s=patient(15)) as server, server.client("shop") as other:
        create_keys(other, known, prefix)
        for customer in erased:
            other.erase_key(f"{prefix}-{customer}", grace=grace)
        wrong = connect(engine, user := define_user(other, prefix))
        with pytest.raises(e.KeyNotFound, match="the right cluster"):
            wrong.run(sa.select(user.email).where(user.id == 1))
        with refused_as_foreign():
            wrong.find(ADA)
        result = reencrypt(engine, user.email, customer=1)
        assert (result.rewritten, result.remaining, result.erased) == (0, 1, 0)
        assert "the right cluster" in result.failed[1,]
    assert db.read() == ROWS


@pytest.fixture
def staging():
    with MemoryServer(timeout_s=patient(15)) as server, server.client("shop") as other:
        yield other


def add_customers(db, kms, prefix, ids):
    for each in ids:
        kms.create_key(f"{prefix}-{each}", allow_leases=True)
    db.add(*((each, str(each)) for each in ids))


def add_stray_note(wrong, customer):
    [cell] = wrong.User.note.type._get_cells().encrypt_all([(customer, b"stray")])
    wrong.run("INSERT INTO users (customer_id, note) VALUES (:id, :cell)", {"id": customer, "cell": cell})


def damage(db, customer):
    [(cell,)] = db.run("SELECT email FROM users WHERE customer_id = :id", {"id": customer})
    cell = bytearray(cell)
    cell[60] ^= 1
    db.run("UPDATE users SET email = :cell WHERE customer_id = :id", {"cell": bytes(cell), "id": customer})


@both
def test_cleared_rows_do_not_hide_the_wrong_cluster(db, kms, prefix, engine, staging, monkeypatch):
    monkeypatch.setattr(searches, "_SAMPLE_ROWS", 1)
    add_customers(db, kms, prefix, (4, 5, 6))
    for customer in (1, 6):
        erase(kms, prefix, customer)
    assert reencrypt(engine, db.User.email).erased == 2
    erase(staging, create_keys(staging, (3, 4), prefix), 4)
    wrong = connect(engine, user := define_user(staging, prefix))
    with pytest.raises(e.KeyNotFound, match="the right cluster"):
        wrong.run(sa.select(user.email).where(user.customer_id == 4))
    for use in (lambda: wrong.find(BOB), lambda: wrong.add((3, BOB))):
        with refused_as_foreign():
            use()
    assert reencrypt(engine, user.email).rewritten == 0
    assert (4, "4") in db.read()


@both
def test_the_wrong_cluster_writes_no_column_that_has_values(db, prefix, engine, staging):
    db.run(sa.update(db.User).where(db.User.id == 1).values(note="kept"))
    wrong = connect(engine, user := define_user(staging, create_keys(staging, (3,), prefix)))
    with refused_as_foreign():
        wrong.run(sa.insert(user).values(customer_id=3, note="stray"))
    assert db.run("SELECT count(*) FROM users") == [(2,)]


@both
def test_the_index_finds_a_sample_between_empty_rows(kms, prefix, engine, staging, monkeypatch):
    monkeypatch.setattr(searches, "WINDOW_ROWS", 2)
    db = connect(engine, define_user(kms, prefix))
    db.User.metadata.create_all(engine)
    for email in (None, None, ADA, None, None):
        db.add((1, email))
    with refused_as_foreign():
        connect(engine, define_user(staging, create_keys(staging, (), prefix))).find(ADA)


@only_sqlite
def test_a_blind_index_needs_a_database_index_that_begins_with_it(kms, prefix, engine):
    def define(**options):
        kind = EncryptedString(kms, prefix + "-{customer_id}", index_key=f"{prefix}-index")
        columns = sa.Column("customer_id", sa.Integer), sa.Column("email", kind, **options)
        table = sa.Table("users", sa.MetaData(), *columns)
        sa.Index("ix_own", table.c.customer_id, blind_index(table.c.email), unique=True)
        return table

    lacking, sound = define(), define(index=True)
    sound.create(engine)
    with engine.begin() as connection:
        connection.execute(sound.insert().values(customer_id=1, email=ADA))
    with sa.create_engine(engine.url, poolclass=sa.NullPool).connect() as connection:
        for statement in (
            lacking.insert().values(customer_id=1, email=BOB),
            lacking.select().where(lacking.c.email == ADA),
        ):
            with pytest.raises((InvalidRequestError, StatementError), match="index=True"):
                connection.execute(statement)


@only_sqlite
def test_a_plain_write_needs_neither_a_quorum_nor_the_version_of_other_indexes(engine):
    def define(kms):
        kind = EncryptedString(kms, prefix + "-{customer_id}", index_key=f"{prefix}-index")
        columns = sa.Column("customer_id", sa.Integer), sa.Column("email", kind, index=True)
        return sa.Table("users", sa.MetaData(), *columns)

    with MemoryServer(timeout_s=patient(15)) as server, server.client("shop") as kms:
        prefix = create_keys(kms)
        define(kms).create(engine)
        with engine.begin() as connection:
            connection.execute(define(kms).insert().values(customer_id=1, email=ADA))
        kms.update_key(kms.rotate_key(f"{prefix}-index").key, min_encrypt_version=2)
        server.cut()
        with Client(kms.profile) as restarted, engine.begin() as connection:
            connection.execute((table := define(restarted)).insert().values(customer_id=2, email=BOB))
            assert connection.execute(table.select()).all() == ROWS


@only_sqlite
def test_a_process_samples_again_when_it_gets_another_cluster(db, kms, prefix, engine, staging):
    clients = [kms]
    running = connect(engine, define_user(lambda: clients[-1], prefix))
    assert running.find(ADA) == [1]
    create_keys(staging, (), prefix)
    clients.append(staging)
    with refused_as_foreign():
        running.find(ADA)


@only_sqlite
def test_an_inconclusive_sample_is_taken_again(kms, prefix, engine, staging):
    wrong = connect(engine, user := define_user(staging, create_keys(staging, (1,), prefix)))
    erase(staging, prefix, 1)
    user.metadata.create_all(engine)
    assert wrong.find(BOB) == []
    fill(engine, define_user(kms, prefix))
    with refused_as_foreign():
        wrong.find(BOB)


@only_sqlite
def test_a_row_that_the_wrong_cluster_has_written_does_not_prove_it(db, kms, prefix, engine, staging):
    add_customers(db, kms, prefix, (4,))
    db.run(sa.update(db.User), [{"id": each, "note": "kept"} for each in (1, 2, 3)])
    erase(staging, create_keys(staging, (1, 5), prefix), 1)
    wrong = connect(engine, user := define_user(staging, prefix))
    add_stray_note(wrong, 5)
    with pytest.raises(e.KeyNotFound):
        wrong.run(sa.select(user.note).where(user.id == 1))
    result = reencrypt(engine, user.note)
    assert (result.rewritten, result.remaining, result.erased) == (0, 3, 0)
    assert db.run(sa.select(db.User.note).where(db.User.id == 1)) == [("kept",)]


@both
def test_a_move_to_other_keys_clears_nothing_under_the_wrong_cluster(db, prefix, engine, staging):
    erase(staging, create_keys(staging, (1, 2), prefix), 1)
    stored = db.run("SELECT email FROM users ORDER BY id")
    drop_checks(engine)
    user = define_user(staging, prefix, key=prefix + "-new-{customer_id}")
    assert "the right cluster" in reencrypt(engine, user.email, from_key=prefix + "-{customer_id}").failed[1,]
    assert db.run("SELECT email FROM users ORDER BY id") == stored


@both
def test_reencrypt_frees_the_addresses_even_if_every_customer_is_erased(db, kms, prefix, engine, restart):
    gone = [(each, erase(kms, prefix, each)) for each in (1, 2)]
    db = restart()
    assert db.read() == gone
    assert reencrypt(engine, db.User.email) == Reencryption(2, 0, {}, erased=2)
    db.add((3, ADA))


@only_sqlite
def test_an_erased_value_does_not_vouch_for_one_of_another_cluster(db, kms, prefix, engine, staging):
    wrong = connect(engine, user := define_user(staging, create_keys(staging, (1,), prefix)))
    db.run(sa.update(db.User).where(db.User.id == 1).values(note="kept"))
    add_stray_note(wrong, 1)
    gone = erase(staging, prefix, 1)
    with Client(staging.profile) as restarted:
        wrong = connect(engine, user := define_user(restarted, prefix))
        assert wrong.run(sa.select(user.note).where(user.id == 3)) == [(gone,)]
        with pytest.raises(e.KeyNotFound, match="the right cluster"):
            wrong.run(sa.select(user.note).where(user.id == 1))


@only_sqlite
@pytest.mark.parametrize("is_too_late", [False, True])
def test_reencrypt_ties_values_to_a_key_that_was_imported_into_another_cluster(engine, staging, is_too_late):
    with MemoryServer(timeout_s=patient(15)) as server, server.client("shop") as former:
        import_keys(former)
        db = connect(engine, define_user(former, "fixed"))
        db.User.metadata.create_all(engine)
        db.add((7, ADA))
    import_keys(staging)
    db = connect(engine, define_user(staging, "fixed"))
    if is_too_late:
        key = staging.erase_key("fixed-7")
        [advice] = reencrypt(engine, db.User.email).failed.values()
        assert "restore and enable it, and run reencrypt" in advice
        staging.restore_key(key)
        staging.enable_key(key)
    assert reencrypt(engine, db.User.email) == Reencryption(1, 0, {})
    gone = erase(staging, "fixed", 7)
    assert db.read() == [(7, gone)]


@both
@pytest.mark.parametrize("is_cleared", [True, False])
def test_a_damaged_customer_after_erased_ones_stops_no_other(db, kms, prefix, engine, restart, is_cleared):
    add_customers(db, kms, prefix, range(4, 11))
    for customer in (1, 2, 4, 5, 6, 7, 8):
        erase(kms, prefix, customer)
    if is_cleared:
        reencrypt(engine, db.User.email)
    damage(db, 9)
    db = restart()
    assert db.run(sa.select(db.User.email).where(db.User.email == "10")) == [("10",)]
    db.add((3, EVE))
    result = reencrypt(engine, db.User.email)
    assert (list(result.failed), result.erased) == ([(8,)], 7)


@only_sqlite
def test_a_first_row_that_the_wrong_cluster_has_written_clears_no_other(db, kms, prefix, engine, staging):
    add_customers(db, kms, prefix, (4,))
    erase(staging, create_keys(staging, (1, 2), prefix), 2)
    user = define_user(staging, prefix)
    [stray] = user.email.type._get_cells().encrypt_all([(1, b"stray")])
    db.run("UPDATE users SET email = :cell WHERE customer_id = 1", {"cell": stray})
    assert reencrypt(engine, user.email).rewritten == 0
    with refused_as_foreign():
        connect(engine, user).find(BOB)
    assert db.run(sa.select(db.User.email).where(db.User.id == 2)) == [(BOB,)]


@only_sqlite
def test_a_value_under_a_disabled_key_remains(db, kms, prefix, engine):
    kms.disable_key(kms.rotate_key(f"{prefix}-1").key)
    assert reencrypt(engine, db.User.email).remaining == 1


@only_postgresql
@pytest.mark.parametrize("level", ["AUTOCOMMIT", "SERIALIZABLE"])
def test_reencrypt_runs_on_psycopg_under_any_isolation_level(db, kms, prefix, engine, level):
    kms.rotate_key(f"{prefix}-1")
    with run_pgbouncer(engine.url) as url:
        strict = sa.create_engine(url, isolation_level=level)
        try:
            assert reencrypt(strict, db.User.email) == Reencryption(1, 0, {})
        finally:
            strict.dispose()


@only_sqlite
def test_the_only_customer_is_not_missed_under_the_wrong_cluster(db, prefix, engine, staging):
    db.run("DELETE FROM users WHERE id = 2")
    wrong = connect(engine, define_user(staging, create_keys(staging, (1,), prefix)))
    with refused_as_foreign():
        wrong.find(ADA)


@only_sqlite
def test_a_process_that_may_only_search_is_not_refused_at_each_search(engine):
    with MemoryServer([Rule(("crypto.mac",), ("*",))], timeout_s=patient(15)) as server, server.admin() as admin:
        prefix = create_keys(admin)
        fill(engine, define_user(admin, prefix))
        with server.client("finder") as kms:
            db = connect(engine, define_user(kms, prefix))
            assert db.find(ADA) == [1]
            statements = []
            sa.event.listen(engine, "before_cursor_execute", lambda *each: statements.append(each[2]))
            assert db.find(BOB) == [2]
            assert len(statements) == 1


@both
def test_a_process_that_may_not_decrypt_notices_the_wrong_cluster(db, prefix, engine):
    rules = [Rule(("crypto.mac", "crypto.encrypt"), ("*",))]
    with MemoryServer(rules, timeout_s=patient(15)) as server, server.admin() as admin:
        create_keys(admin, prefix=prefix)
        with server.client("finder") as kms:
            wrong = connect(engine, define_user(kms, prefix))
            for use in (lambda: wrong.find(ADA), lambda: wrong.add((3, ADA))):
                with refused_as_foreign():
                    use()
    assert db.read() == ROWS


@only_sqlite
def test_the_damaged_value_of_the_only_customer_stops_no_search_or_write(db, restart):
    db.run("DELETE FROM users WHERE id = 2")
    damage(db, 1)
    db = restart()
    db.add((3, EVE))
    assert db.find(EVE) == [2]


@only_sqlite
def test_an_ended_index_version_stops_searches_only_while_a_live_value_has_it(db, kms, prefix, engine, restart):
    add_customers(db, kms, prefix, (4,))
    for customer in (1, 2):
        kms.erase_key(f"{prefix}-{customer}")
    kms.update_key(kms.rotate_key(f"{prefix}-index").key, min_encrypt_version=2)
    db = restart()
    with pytest.raises(e.CiphertextRejected, match="run reencrypt"):
        db.find("4")
    assert reencrypt(engine, db.User.email).rewritten == 1
    assert db.find("4") == [3]


@only_sqlite
def test_a_rotation_in_the_middle_of_a_batch_gives_no_index_the_wrong_check_value(db, kms, prefix, monkeypatch):
    send = kms.batch

    def rotate_between(items):
        monkeypatch.undo()
        first = send(items[:1])
        kms.rotate_key(f"{prefix}-index")
        return first + send(items[1:])

    monkeypatch.setattr(kms, "batch", rotate_between)
    cells = db.User.email.type._get_cells()
    assert cells.index_all([b"a"]) == cells.list_indexes([b"a"])[:1]


def test_a_node_that_names_no_time_of_creation_is_to_be_upgraded():
    own = customers.build_cells(None, "keys/c-{id}", None, "users.note").of(1)
    assert isinstance(own._attribute(e.KeyDeleted("erased"), b"cell"), e.UpgradeRequired)
    with pytest.raises(e.UpgradeRequired):
        own._build_tail(SimpleNamespace(key_create_ms=0))


@only_sqlite
@pytest.mark.parametrize("column", ["id", "customer_id"])
def test_ids_that_sqlite_reuses_are_refused(kms, prefix, engine, column):
    def define(**options):
        metadata = sa.MetaData()
        sa.Table("customers", metadata, sa.Column("id", sa.Integer, primary_key=True), **options)
        return sa.Table(
            "users",
            metadata,
            sa.Column("id", sa.Integer, primary_key=True),
            sa.Column("customer_id", sa.ForeignKey("customers.id")),
            sa.Column("email", EncryptedString(kms, f"{prefix}-{{{column}}}")),
            **options,
        )

    reusing, sound = define(), define(sqlite_autoincrement=True)
    reusing.metadata.create_all(engine)
    with engine.begin() as connection:
        for table in (reusing, sound):  # The database decides, not the model.
            with pytest.raises(InvalidRequestError, match="sqlite_autoincrement=True, or use UUIDs"):
                connection.execute(table.insert())
        reusing.metadata.drop_all(connection)
        sound.metadata.create_all(connection)
        connection.execute(sound.insert().values(id=1, customer_id=1, email=ADA))


@both
def test_a_move_from_one_key_clears_erased_customers_and_names_rows_without_one(kms, prefix, engine, restart):
    kms.create_key(shared := f"{prefix}-all")
    fill(engine, define_user(kms, prefix, key=shared)).add((None, EVE), (-1, "negative"))
    gone = erase(kms, prefix, 1)
    db = restart()
    result = reencrypt(engine, db.User.email, from_key=shared)
    assert (result.rewritten, result.remaining, result.erased) == (2, 2, 1)
    assert list(result.failed) == [(3,), (4,)]
    db.run("DELETE FROM users WHERE id > 2")
    with engine.begin() as connection:
        for column in (db.User.email, db.User.note):
            add_customer_check(connection, column)
    assert db.read() == [(1, gone), (2, BOB)]


@only_sqlite
@pytest.mark.parametrize("nullable", [True, False])
def test_the_plaintext_of_an_erased_customer_is_never_cleared(kms, prefix, engine, nullable):
    db = connect(engine, define_user(kms, prefix))
    db.User.__table__.c.email.nullable = nullable
    db.run("CREATE TABLE users (id integer PRIMARY KEY, customer_id integer, email blob, note blob)")
    db.run("INSERT INTO users VALUES (1, 1, 'a', NULL), (2, 2, 'b', NULL)")
    erase(kms, prefix, 1)
    for _ in range(2):
        result = reencrypt(engine, db.User.email, from_plaintext=True)
        assert list(result.failed) == [(1,)]
    db.run(result.failed[1,].rpartition(": ")[2])
    assert db.run("SELECT count(*), count(email) FROM users") == [(1 + nullable, 1)]


@only_sqlite
def test_the_guides_migration_creates_no_key_for_a_row_without_a_customer(engine, staging, monkeypatch):
    create_keys(staging, (), "users")
    staging.create_key("users")
    fill(engine, define_user(staging, "users", key="users", table="contacts")).add((None, EVE))
    contact = define_user(staging, "users", key="customer-{customer_id}", table="contacts")
    monkeypatch.setitem(sys.modules, "models", SimpleNamespace(Contact=contact, kms=staging))
    with engine.connect() as connection:
        context = MigrationContext.configure(connection, opts={"transactional_ddl": True})
        with Operations.context(context), context.begin_transaction(), pytest.raises(RuntimeError, match="3,"):
            run_path(str(EXAMPLES / "migrations/key_for_each_customer.py"))["upgrade"]()
    with pytest.raises(e.KeyNotFound):
        staging.get_key("customer-None")


@both
def test_the_advice_for_a_loaded_object_moves_it(db, engine):
    with orm.Session(engine) as session:
        session.get(db.User, 1).customer_id = 3
        with pytest.raises(DBAPIError, match="flag_modified"):
            session.commit()
        session.rollback()
        user = session.get(db.User, 1)
        user.customer_id = 3
        orm.attributes.flag_modified(user, "email")
        session.commit()
    assert db.read() == [(3, ADA), (2, BOB)]


@both
def test_the_advice_for_an_upsert_with_returning_works(db, engine):
    table = db.User.__table__
    upsert = build_insert(engine, table).on_conflict_do_update(index_elements=["id"], set_={"note": "new"})
    rows = [{"id": each, "customer_id": each} for each in (1, 2)]
    with pytest.raises(DBAPIError, match="a statement for each customer"):
        db.run(upsert.returning(table.c.id), rows)
    assert [db.run(upsert.returning(table.c.id), row) for row in rows] == [[(1,)], [(2,)]]


@only_sqlite
def test_one_parameter_for_two_columns_is_refused(db):
    table = db.User.__table__
    statement = table.update().where(table.c.id == 1).values(email=sa.bindparam("v"), note=sa.bindparam("v"))
    with pytest.raises(InvalidRequestError, match="use one for each"):
        db.run(statement, {"v": EVE})


@only_sqlite
def test_a_restore_that_loses_a_key_and_an_erasure_stops_no_other_customer(engine):
    with LosableServer() as server:
        with server.client("operator") as kms:
            prefix = create_keys(kms, (1, 2))
            backup = server.back_up()
            kms.create_key(f"{prefix}-3")
            db = fill(engine, define_user(kms, prefix))
            db.add((3, EVE))
            gone = erase(kms, prefix, 1)
            assert reencrypt(engine, db.User.email).erased == 1
        server.lose_data()
        server.restore(backup)
        with server.client("operator") as kms:
            db = connect(engine, define_user(kms, prefix))
            assert db.run(sa.select(db.User.email).where(db.User.id < 3).order_by("id")) == [(gone,), (BOB,)]
            with pytest.raises(e.KeyNotFound):
                db.read()
            db.add((1, ADA))
            assert db.run(sa.select(db.User.email).where(db.User.email == ADA)) == [(ADA,)]
            assert list(reencrypt(engine, db.User.email).failed) == [(3,)]


@only_sqlite
def test_a_listing_costs_one_call_for_each_customer_and_its_repetition_none(engine, monkeypatch):
    monkeypatch.setattr("qkms_client.sync.leasing.REPORT_S", patient(10))
    ids = range(20)
    with MemoryServer([Rule(("*",), ("*",))], timeout_s=patient(15)) as server, server.admin() as admin:
        prefix = create_keys(admin, ids)
        db = connect(engine, define_user(admin, prefix))
        db.User.metadata.create_all(engine)
        db.run(sa.insert(db.User), [{"customer_id": each, "email": str(each), "note": "a"} for each in ids])
        erase(admin, prefix, 0)
        with server.client("lister") as kms:
            db = connect(engine, define_user(kms, prefix))
            for _ in range(2):
                assert len(db.run(db.User.__table__.select())) == len(ids)
                calls = admin.query_audit(AuditChain.CALLS, principal="*/lister")
                assert [each.method for each in calls] == ["CryptoService/LeaseKey"] * len(ids)


@both
def test_reencrypt_follows_the_rotations_of_each_key(db, kms, prefix, engine, restart):
    kms.rotate_key(f"{prefix}-2")
    assert reencrypt(engine, db.User.email) == Reencryption(1, 0, {})
    kms.rotate_key(f"{prefix}-index")
    with pytest.raises(IntegrityError):
        db.add((3, ADA))
    assert reencrypt(engine, db.User.email) == Reencryption(2, 0, {})
    kms.update_key(f"{prefix}-index", min_encrypt_version=2)
    kms.update_key(f"{prefix}-2", min_decrypt_version=2)
    assert (restart().read(), restart().find(BOB)) == (ROWS, [2])


@both
@pytest.mark.parametrize("change", ["name", "index", "key"])
def test_a_changed_model_is_refused_until_its_values_are_moved(db, kms, prefix, engine, restart, change):
    erase(kms, prefix, 1)
    kms.create_key(f"{prefix}-other", algorithm="HMAC_SHA256", allow_older_versions=True)
    kms.create_key(f"{prefix}-new-2")
    model, former = {
        "name": ({"name": "people.email"}, {"from_name": "users.email"}),
        "index": ({"index": "other"}, {}),
        "key": ({"key": prefix + "-new-{customer_id}"}, {"from_key": prefix + "-{customer_id}"}),
    }[change]
    db = restart(**model)
    with pytest.raises(InvalidRequestError, match="add_customer_check"):
        db.run(sa.select(db.User.id))
    drop_checks(engine)
    with engine.begin() as connection, pytest.raises(ValueError, match="in 2 of its rows"):
        add_customer_check(connection, db.User.email)
    assert reencrypt(engine, db.User.email, **former) == Reencryption(2, 0, {}, erased=1)
    with engine.begin() as connection:
        for column in (db.User.email, db.User.note) * 2:
            add_customer_check(connection, column)
    [(_, gone), kept] = db.read()
    assert (gone.is_erased, kept, db.find(BOB)) == (True, (2, BOB), [2])


@only_sqlite
def test_reencrypt_moves_no_value_to_another_customer(db, engine):
    drop_checks(engine)
    db.run("UPDATE users SET customer_id = 3 WHERE id = 1")
    result = reencrypt(engine, db.User.email, from_plaintext=True)
    assert (result.rewritten, list(result.failed)) == (0, [(1,)])
    with pytest.raises(ValueError, match="no value moves to another customer"):
        reencrypt(engine, db.User.email, from_key="other-{id}")


@both
def test_alembic_creates_the_check_and_batch_mode_keeps_it(kms, prefix, engine):
    db = connect(engine, define_user(kms, prefix))
    with engine.begin() as connection:
        context = MigrationContext.configure(connection)
        upgrade = produce_migrations(context, db.User.metadata).upgrade_ops
        code = render_python_code(upgrade, render_item=render_item, migration_context=context)
        exec(f"if True:\n    {code}", {"sa": sa, "op": Operations(context), "Ciphertext": Ciphertext})  # noqa: S102
        with Operations(context).batch_alter_table("users") as batch:
            batch.alter_column("customer_id", nullable=False)
    db.add(*ROWS)
    with pytest.raises(DBAPIError, match="ck_email_customer"):
        db.run("UPDATE users SET customer_id = 3")
    checks = [each["sqltext"] for each in sa.inspect(engine).get_check_constraints("users")]
    assert sum(">= 77" in each for each in checks) == 2


@both
def test_the_guides_migration_moves_a_column_from_one_key(engine, tmp_path, monkeypatch):
    with MemoryServer(timeout_s=patient(15)) as server, server.client("shop") as kms:
        create_keys(kms, (), "users")
        kms.create_key("users")
        former = load_guide("columns.md", kms, tmp_path, "customer-{customer_id}", "users")["Contact"]
        fill(engine, former)
        guide = load_guide("columns.md", kms, tmp_path)
        monkeypatch.setitem(sys.modules, "models", SimpleNamespace(**guide))
        upgrade = run_path(str(EXAMPLES / "migrations/key_for_each_customer.py"))["upgrade"]
        for _ in range(2):
            with engine.connect() as connection:
                context = MigrationContext.configure(connection, opts={"transactional_ddl": True})
                with Operations.context(context), context.begin_transaction():
                    upgrade()
        for key in ("users", "customer-1"):
            kms.erase_key(key)
        with server.client("shop") as restarted, orm.Session(engine) as session:
            assert load_guide("columns.md", restarted, tmp_path)["list_emails"](session) == [BOB]
        with pytest.raises(IntegrityError):
            connect(engine, guide["Contact"]).add((2, ADA))


@both
def test_the_example_goes_from_sign_up_to_erasure_with_its_setup_file(engine, monkeypatch):
    def start(kms):
        monkeypatch.setattr(Client, "from_profile", lambda: kms)
        return SimpleNamespace(**run_path(str(EXAMPLES / "customers/service.py")))

    with (
        MemoryServer(setup=EXAMPLES / "customers/setup.toml", timeout_s=patient(15)) as server,
        server.client("accounts") as kms,
        server.client("eraser") as eraser,
    ):
        service, job = start(kms), start(eraser)
        service.Base.metadata.create_all(engine)
        ada, bob = (service.sign_up(engine, email) for email in (ADA, BOB))
        with pytest.raises(e.PermissionDenied):
            service.erase(ada)
        job.erase(ada)
        with server.admin() as admin:
            admin.rotate_key("accounts.index")
        assert job.clear_erased(engine) == 0
        server.advance(timedelta(days=2))
        assert job.clear_erased(engine) == 1
        service.sign_up(engine, ADA)
        with orm.Session(engine) as session:
            assert sorted(service.list_emails(session)) == [ADA, BOB]
            assert service.find(session, BOB).id == bob
            assert service.find(session, ADA).id != ada


async def test_an_async_session_writes_and_lists(kms, prefix):
    user = define_user(kms, prefix)
    engine = create_async_engine("sqlite+aiosqlite://")
    try:
        async with engine.begin() as connection, AsyncSession(connection) as session:
            await connection.run_sync(user.metadata.create_all)
            session.add_all(user(customer_id=customer, email=email) for customer, email in ROWS)
            (await session.scalar(sa.select(user).where(user.email == BOB))).email = EVE
            assert set(await session.scalars(sa.select(user.email))) == {ADA, EVE}
    finally:
        await engine.dispose()


def test_the_type_and_an_unreadable_value_can_be_pickled():
    kind = EncryptedString(Client.from_profile, "customer-{id}", name="t.a")
    assert pickle.loads(pickle.dumps(kind))._cells.of(7).key == "keys/customer-7"  # noqa: S301
    assert pickle.loads(pickle.dumps(gone := Unreadable("keys/a", True))) == gone  # noqa: S301


@only_postgresql
def test_row_level_security_hides_no_duplicate_and_no_erased_row(db, kms, prefix, engine):
    role = engine.url.database
    db.run(f"CREATE ROLE {role} LOGIN; GRANT ALL ON users, users_id_seq TO {role}")
    db.run("ALTER TABLE users ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON users USING (customer_id = 2)")
    limited = sa.create_engine(engine.url.set(username=role), poolclass=sa.NullPool)
    own = connect(limited, db.User)
    own.run(sa.update(db.User).where(db.User.id == 1).values(email=EVE))
    assert own.read() == [(2, BOB)]
    for _ in range(2):
        with pytest.raises(IntegrityError):
            own.add((2, ADA))
        kms.rotate_key(f"{prefix}-index")
    with pytest.raises(DBAPIError, match="BYPASSRLS"):
        reencrypt(limited, db.User.email)
    assert db.read() == ROWS


@only_postgresql
def test_a_role_with_grants_on_columns_notices_the_wrong_cluster(db, prefix, engine, staging):
    db.run(sa.update(db.User).where(db.User.id == 1).values(note="kept"))
    role = engine.url.database
    db.run(f"CREATE ROLE {role} LOGIN; GRANT INSERT, SELECT (id, customer_id, note) ON users TO {role}")
    limited = sa.create_engine(engine.url.set(username=role), poolclass=sa.NullPool)
    wrong = connect(limited, define_user(staging, create_keys(staging, prefix=prefix)))
    with refused_as_foreign():
        wrong.run(sa.insert(wrong.User).values(customer_id=3, note="stray"))


@only_postgresql
def test_a_role_that_may_only_insert_takes_no_sample(db, engine):
    role = engine.url.database
    db.run(f"CREATE ROLE {role} LOGIN; GRANT INSERT, SELECT (id) ON users TO {role}")
    db.run(f"GRANT ALL ON users_id_seq TO {role}")
    limited = sa.create_engine(engine.url.set(username=role), poolclass=sa.NullPool)
    connect(limited, db.User).run(sa.insert(db.User).values(customer_id=3, note="written"))
    assert db.run(sa.select(db.User.note).where(db.User.customer_id == 3)) == [("written",)]


@both
def test_a_view_is_refused(db, restart):
    db.run("CREATE VIEW people AS SELECT * FROM users")
    with pytest.raises(InvalidRequestError, match="In place of a view"):
        restart(table="people", name="users.email").read()


@only_postgresql
def test_a_check_that_is_not_valid_is_refused(db, engine):
    [(check,)] = db.run("SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conname = 'ck_note_customer'")
    with engine.begin() as connection:
        connection.exec_driver_sql(f"ALTER TABLE users DROP CONSTRAINT ck_note_customer, ADD {check} NOT VALID")
    with pytest.raises(InvalidRequestError, match="no valid check"):
        connect(sa.create_engine(engine.url, poolclass=sa.NullPool), db.User).read()


@only_postgresql
def test_partitions_have_the_check_behind_pgbouncer(kms, prefix, engine):
    db = connect(engine, define_user(kms, prefix))
    db.run(
        "CREATE TABLE users (id serial, customer_id int, email bytea, note bytea) PARTITION BY LIST (customer_id)"
    )
    db.run("CREATE TABLE first PARTITION OF users FOR VALUES IN (1)")
    with run_pgbouncer(engine.url) as url:
        pooled = sa.create_engine(url, poolclass=sa.NullPool, connect_args={"prepare_threshold": None})
        with pooled.begin() as connection:
            for column in (db.User.email, db.User.note):
                add_customer_check(connection, column)
        db = connect(pooled, db.User)
        db.run("CREATE TABLE rest PARTITION OF users DEFAULT")
        kms.rotate_key(f"{prefix}-index")
        db.add(*ROWS)
        for statement in ("UPDATE users SET customer_id = 2", "UPDATE rest SET customer_id = 3"):
            with pytest.raises(IntegrityError, match="ck_email_customer"):
                db.run(statement)
        erase(kms, prefix, 1)
        assert reencrypt(pooled, db.User.email) == Reencryption(1, 0, {}, erased=1)
        assert [len(db.find(email)) for email in (ADA, BOB)] == [0, 1]


RECORDED = {
    1: (
        (
            "b197246cfc00000001b93c819f96d32201fc00eb09466839bacacf49a950e7890100000001817617f1f2b70f36bc90d89b55"
            "cd11f3018ffda071d5d5e46f36a02142f6bf33e79ea702f802311f38d40f6d5ac2c04194a31807c6f057b6ff287990f07a4a"
            "891bfc756c212d1cfa8f7b98999ad43964d62e4fcfc843bb019e0c5a7b40403165643537633332356432612f37"
        ),
        (
            "01000000015b20fc4a777e85fc7dc55e8c10b50d3d25a53f481be2bda9e749223447675b06d9901db9b1c460eb5c6cdd1039"
            "326a3018b78e95714787308145702321c30ed1c5244b8dab24e390dd80d557019e0c5a7b40403165643537636565653030332f37"
        ),
    ),
    2: (
        (
            "01000000008bbdd3193e1ebffba71267903d19af803fb277d4b018bfb47a547b591591fca949cc08184560b4031370cb70fc"
            "5db9e3b9bcbd4e252967680b193d5cbb029635a12756ea6270ee07403165643537633332356432612f37"
        ),
        None,
    ),
}
"""By id: the address and the note of customer 7, as 0.14.0 stores them, and a row that it has cleared."""


def import_keys(kms):
    for name, options in (("index", {"algorithm": "HMAC_SHA256", "allow_older_versions": True}), ("7", {})):
        key = kms.create_key(f"fixed-{name}", skip_initial_version=True, **options)
        version = kms.import_version(key, sha256(name.encode()).digest())
        kms.validate_version(version)
        kms.activate_version(version)


@both
def test_recorded_cells_have_the_documented_format_and_stay_readable(engine):
    cell = bytes.fromhex(RECORDED[1][0])
    marks = (b"\0\x0bkeys/fixed-\0\0", b"\0\x0busers.email\0\x10keys/fixed-index")
    ending = f"@{''.join(sha256(each).hexdigest()[:6] for each in marks)}/7".encode()
    with MemoryServer(timeout_s=patient(15)) as server, server.client("shop") as kms:
        import_keys(kms)
        options = {"context": {"use": "columns"}, "aad": b"\0\x0busers.email" + cell[:32]}
        assert cell[1:5] == kms.mac("fixed-index", b"\0\x13qkms/blind-index/v1").mac[:4]
        assert kms.decrypt("fixed-7", cell[32:].removesuffix(ending)[:-6], **options).plaintext == ADA.encode()
        db = connect(engine, define_user(kms, "fixed"))
        db.User.metadata.create_all(engine)
        for number, cells in RECORDED.items():
            email, note = (each and bytes.fromhex(each) for each in cells)
            db.run(
                "INSERT INTO users VALUES (:id, 7, :email, :note)", {"id": number, "email": email, "note": note}
            )
        rows = db.run(sa.select(db.User.email, db.User.note).order_by("id"))
        assert rows == [(ADA, "note"), (Unreadable("keys/fixed-7", is_erased=True), None)]
        assert db.find(ADA) == [1]
        db.run(sa.update(db.User).where(db.User.id == 1).values(email=BOB))
        [(written,)] = db.run("SELECT email FROM users WHERE id = 1")
        create_ms = round(kms.get_key("fixed-7").create_time.timestamp() * 1000)
        assert bytes(written).endswith(create_ms.to_bytes(6) + ending)
