"""The database refuses plaintext in an encrypted column, from writers that bypass the model as pandas does."""

from types import SimpleNamespace

import pytest
import sqlalchemy as sa
from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy.exc import DBAPIError

from basics.unique_keys import create_key
from qkms_client.sqlalchemy import Ciphertext, EncryptedString, Reencryption, add_check, checks, reencrypt

pytestmark = [pytest.mark.node, pytest.mark.slow]

ADA = "ada@example.com"
only_sqlite = pytest.mark.parametrize("create_engine", ["sqlite"], indirect=True)


@pytest.fixture
def db(kms, engine):
    key = create_key(kms, allow_leases=True)
    index_key = create_key(kms, "HMAC_SHA256", allow_older_versions=True)

    def define(kind=None):
        """One column has an index, and the other a name that needs quotes."""
        return sa.Table(
            "users",
            sa.MetaData(),
            sa.Column("id", sa.Integer, primary_key=True),
            sa.Column("email", kind or EncryptedString(kms, key, index_key=index_key)),
            sa.Column("order", kind or EncryptedString(kms, key)),
        )

    def run(statement):
        with engine.begin() as connection:
            result = connection.execute(sa.text(statement) if isinstance(statement, str) else statement)
            return result.all() if result.returns_rows else None

    def bypass(column, value):
        run(sa.table("users", sa.column(column)).insert().values({column: value}))

    def require_refusal(column):
        for value in (ADA.encode(), ADA, ADA * 10, "", b"\x01"):
            with pytest.raises(DBAPIError, match=r"(?i)constraint"):
                bypass(column, value)

    def add(column):
        with engine.begin() as connection:
            add_check(connection, "users", column)

    return SimpleNamespace(define=define, run=run, bypass=bypass, require_refusal=require_refusal, add=add)


def test_a_new_table_refuses_plaintext(db, engine):
    table = db.define()
    table.create(engine)
    for column in ("email", "order"):
        db.require_refusal(column)
        db.add(column)
    assert len(sa.inspect(engine).get_check_constraints("users")) == 2
    db.run(table.insert().values([{"email": "", "order": ""}, {"email": None, "order": None}]))
    assert [row[1:] for row in db.run(table.select().order_by("id"))] == [("", ""), (None, None)]


def test_an_existing_table_gets_the_check_once_its_plaintext_is_gone(db, engine):
    db.define(sa.LargeBinary()).create(engine)
    table = db.define()
    db.run(table.insert().values(email="bob@example.com"))
    db.bypass("email", ADA.encode())
    with pytest.raises(ValueError, match=r"not encrypted in 1 of its rows.* keys \(2,\)\. ") as caught:
        db.add("email")
    assert ADA not in str(caught.value)
    with pytest.raises(ValueError, match="no binary column mail"):
        db.add("mail")
    assert reencrypt(engine, table.c.email, from_plaintext=True) == Reencryption(1, 0, {})
    for column in ("email", "order") * 2:
        db.add(column)
        db.require_refusal(column)
    assert len(sa.inspect(engine).get_check_constraints("users")) == 2
    db.run(table.insert().values(email="eve@example.com"))
    assert len(db.run(table.select())) == 3
    db.run("ALTER TABLE users DROP COLUMN email")
    db.require_refusal("order")


def test_the_check_outlasts_migrations(db, engine):
    db.run(sa.schema.CreateTable(sa.Table("users", sa.MetaData(), sa.Column("tenant", sa.Integer))))

    def migrate(change):
        with engine.begin() as connection:
            operations = Operations(MigrationContext.configure(connection))
            with operations.batch_alter_table("users") as batch:
                change(batch)

    migrate(lambda batch: batch.add_column(sa.Column("email", Ciphertext())))
    db.require_refusal("email")
    migrate(lambda batch: batch.alter_column("email", nullable=False, existing_type=sa.LargeBinary()))
    db.require_refusal("email")
    if engine.name != "mysql" or engine.dialect.is_mariadb:  # MySQL renames no column that has a check
        migrate(lambda batch: batch.alter_column("email", new_column_name="order", existing_type=sa.LargeBinary()))
        db.require_refusal("order")


@only_sqlite
def test_sqlite_keeps_the_rest_of_a_table_and_other_connections_get_the_check(db, engine, monkeypatch):
    db.run(
        """CREATE TABLE users ( -- it's (almost, plain
            "a,)" numeric(5, 2) DEFAULT ',)' /* ), */, twice AS (id * 2), id int DEFAULT 1, email text -- b, c
            , PRIMARY KEY (id)) WITHOUT ROWID"""
    )
    db.run("CREATE TRIGGER kept AFTER DELETE ON users BEGIN SELECT 1; END")
    before = db.run("SELECT name, sql FROM sqlite_master")
    with monkeypatch.context() as patch:
        patch.setattr(checks, "_find_ends", lambda sql: [len("CREATE TABLE")] * 9)
        with pytest.raises(DBAPIError, match="malformed"):
            db.add("email")
    assert db.run("SELECT name, sql FROM sqlite_master") == before
    with engine.connect() as other:
        other.exec_driver_sql("SELECT * FROM users").all()
        db.add("email")
        with pytest.raises(DBAPIError, match="CHECK constraint"):
            other.exec_driver_sql("INSERT INTO users (email) VALUES ('ada')")
    assert db.run("SELECT name, sql FROM sqlite_master")[1:] == before[1:]
    assert db.run("PRAGMA integrity_check") == [("ok",)]
    db.run("ALTER TABLE users DROP COLUMN email")
