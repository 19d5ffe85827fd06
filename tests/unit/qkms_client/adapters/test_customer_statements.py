"""Random statements on a table with a key for each customer are refused, or do what they do on a plain table."""

import random

import pytest
import sqlalchemy as sa
from sqlalchemy.dialects import postgresql, sqlite
from sqlalchemy.exc import IntegrityError, StatementError

from qkms_client.sqlalchemy import blind_index, reencrypt
from sdk_rigs.customer_tables import create_keys, define_user

pytestmark = [pytest.mark.node, pytest.mark.slow]

STEPS = 250


def draw(seed, table, insert, index):
    """Returns a statement and its parameters. One seed gives the same statement for both tables."""
    rng = random.Random(seed)
    c = table.c

    def value(name):
        if name in ("id", "customer_id"):
            return rng.randint(1, 9 if name == "id" else 3)
        return rng.choice([None, *"abcdefghijkl"])

    def values(*required):
        names = dict.fromkeys([*required, *rng.sample(["customer_id", "email", "note"], rng.randint(1, 3))])
        return {name: value(name) for name in names}

    def row():
        return values("id", "customer_id", "email", "note")

    def condition():
        key, customer = c.id == value("id"), c.customer_id == value("customer_id")
        email = c.email == value("email")
        return rng.choice([key, key, customer, email, key & customer, key | customer, customer & ~email, ~key])

    def upsert():
        new = insert(table).values(row())
        changes = {name: rng.choice([given, new.excluded[name]]) for name, given in values().items()}
        return new.on_conflict_do_update(index_elements=[rng.choice([c.id, index])], set_=changes)

    def copy():
        other = table.alias()
        source = sa.select(other.c.note).where(other.c.id == value("id")).scalar_subquery()
        return table.update().where(condition()).values(note=source)

    by_key = table.update().where(c.id == sa.bindparam("key"))
    return rng.choice(
        [
            lambda: (table.insert().values(row()), None),
            lambda: (table.insert(), [row(), row()]),
            lambda: (table.insert().values([row(), row()]), None),
            lambda: (table.update().where(condition()).values(values()), None),
            lambda: (table.update().where(condition()).values(values()), None),
            lambda: (by_key, [{"key": value("id"), "note": value("note")} for _ in range(2)]),
            lambda: (table.update().where(condition()).values(customer_id=c.customer_id % 3 + 1, note="a"), None),
            lambda: (upsert(), None),
            lambda: (copy(), None),
            lambda: (table.delete().where(c.id == value("id"), condition()), None),
            lambda: (table.select().where(condition()).order_by(c.id), None),
        ]
    )()


@pytest.mark.parametrize("create_engine", ["sqlite", "postgresql"], indirect=True)
def test_random_statements_are_refused_or_match_a_plain_table(kms, engine):
    prefix = create_keys(kms)
    users = define_user(kms, prefix).__table__
    plain = sa.Table(
        "plain",
        users.metadata,
        sa.Column("id", sa.Integer, primary_key=True),
        sa.Column("customer_id", sa.Integer),
        sa.Column("email", sa.Text, unique=True),
        sa.Column("note", sa.Text),
    )
    users.metadata.create_all(engine)
    insert = (sqlite if engine.name == "sqlite" else postgresql).insert

    def run(seed, table, index):
        with engine.begin() as connection:
            result = connection.execute(*draw(seed, table, insert, index))
            return result.all() if result.returns_rows else None

    accepted = 0
    for seed in range(STEPS):
        if seed % 100 == 50:
            kms.rotate_key(f"{prefix}-index")
        if seed == 200:
            assert reencrypt(engine, users.c.email).remaining == 0
        try:
            result = run(seed, users, blind_index(users.c.email))
        except StatementError as error:
            if "key for each customer" not in str(error) and "_customer" not in str(error.orig):
                with pytest.raises(IntegrityError):
                    run(seed, plain, plain.c.email)
        else:
            accepted += 1
            assert result == run(seed, plain, plain.c.email), seed
        with engine.connect() as connection:
            rows = [connection.execute(table.select().order_by("id")).all() for table in (users, plain)]
            assert rows[0] == rows[1], seed
    assert accepted > STEPS / 3
    with engine.connect() as connection:
        stored = connection.exec_driver_sql("SELECT customer_id, note FROM users WHERE note IS NOT NULL").all()
    assert stored
    for customer, cell in stored:
        ciphertext = bytes(cell).rpartition(b"@")[0][:-6]
        assert kms.decrypt(f"{prefix}-{customer}", ciphertext, context={"use": "columns"}, aad=b"\0\x0ausers.note")
