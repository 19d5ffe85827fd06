"""An Alembic migration that moves contacts.email from the key `users` to a key for each customer.

Stop the service, create a revision with `alembic revision`, and copy this code into it. It can run again after a
failure. `reencrypt` opens its own connection, so without `autocommit_block()` it could wait for ever for the
migration's locks. See docs/develop/columns.md.
"""

from contextlib import suppress

from alembic import op
from models import Contact, kms  # your model, with "customer-{customer_id}" as its key
from sqlalchemy import column, select, table

from qkms_client.errors import KeyExists
from qkms_client.sqlalchemy import add_customer_check, reencrypt


def upgrade() -> None:
    # The model refuses every statement until its table has the check.
    owner = column("customer_id", Contact.customer_id.type)
    customers = select(owner).select_from(table("contacts")).where(owner.is_not(None)).distinct()
    for customer_id in op.get_bind().scalars(customers).all():
        with suppress(KeyExists):
            kms.create_key(f"customer-{customer_id}", allow_leases=True)
    with op.get_context().autocommit_block():
        result = reencrypt(op.get_bind().engine, Contact.email, from_key="users")
    if result.remaining:
        raise RuntimeError(f"these rows were not moved: {result.failed}")
    add_customer_check(op.get_bind(), Contact.email)
