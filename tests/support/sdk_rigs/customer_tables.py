"""A model with a key for each customer, and short ways to run its statements."""

from contextlib import suppress
from types import SimpleNamespace
from uuid import uuid4

import sqlalchemy as sa
from sqlalchemy import orm
from sqlalchemy.exc import ResourceClosedError

from qkms_client.sqlalchemy import EncryptedString


def create_keys(kms, customers=(1, 2, 3), prefix=None):
    """Returns the beginning of the names of the customers' keys and of the index key."""
    prefix = prefix or f"c{uuid4().hex[:8]}"
    kms.create_key(f"{prefix}-index", algorithm="HMAC_SHA256", allow_older_versions=True)
    for customer in customers:
        kms.create_key(f"{prefix}-{customer}", allow_leases=True)
    return prefix


def define_user(kms, prefix, *, table="users", kind=sa.Integer, key=None, index="index", name=None):
    key = key or prefix + "-{customer_id}"

    class Base(orm.DeclarativeBase):
        pass

    class User(Base):
        __tablename__ = table
        id = sa.Column(sa.Integer, primary_key=True)
        customer_id = sa.Column(kind)
        email = sa.Column(EncryptedString(kms, key, index_key=f"{prefix}-{index}", name=name), unique=True)
        note = sa.Column(EncryptedString(kms, key))

    return User


def connect(engine, model):
    def run(statement, parameters=None):
        with orm.Session(engine) as session, session.begin():
            result = session.execute(sa.text(statement) if isinstance(statement, str) else statement, parameters)
            with suppress(ResourceClosedError):  # no rows
                return result.all()

    def add(*rows):
        run(sa.insert(model), [{"customer_id": customer, "email": email} for customer, email in rows])

    def read():
        return run(sa.select(model.customer_id, model.email).order_by(model.id))

    def find(email):
        return [row.id for row in run(sa.select(model.id).where(model.email == email))]

    return SimpleNamespace(User=model, run=run, add=add, read=read, find=find)
