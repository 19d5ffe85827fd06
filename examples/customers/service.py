"""A service with a key for each customer, from sign-up to erasure: docs/develop/columns.md.

Run `qkms apply setup.toml` first. `erase` and `clear_erased` need the profile of `eraser`, and the other
functions that of `accounts`.
"""

from uuid import UUID, uuid4

from sqlalchemy import Engine, select
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from qkms_client import Client
from qkms_client.sqlalchemy import EncryptedString, Unreadable, reencrypt

kms = Client.from_profile()


class Base(DeclarativeBase):
    pass


class Customer(Base):
    __tablename__ = "customers"
    id: Mapped[UUID] = mapped_column(primary_key=True)
    email: Mapped[str] = mapped_column(
        EncryptedString(kms, "customer-{id}", index_key="accounts.index"), unique=True
    )


def sign_up(engine: Engine, email: str) -> UUID:
    """Raises IntegrityError if the address is taken. The new key then stays unused."""
    customer_id = uuid4()
    kms.create_key(f"customer-{customer_id}", allow_leases=True)
    with Session(engine) as session, session.begin():
        session.add(Customer(id=customer_id, email=email.lower()))
    return customer_id


def find(session: Session, email: str) -> Customer | None:
    """The index finds an erased customer until it is cleared, so this also reads the value."""
    customer = session.scalar(select(Customer).where(Customer.email == email.lower()))
    return None if customer is None or isinstance(customer.email, Unreadable) else customer


def list_emails(session: Session) -> list[str]:
    return [each for each in session.scalars(select(Customer.email)) if not isinstance(each, Unreadable)]


def erase(customer_id: UUID) -> None:
    """For a day, `qkms keys restore` and then `qkms keys enable` can undo this."""
    kms.erase_key(f"customer-{customer_id}")


def clear_erased(engine: Engine) -> int:
    """Run this daily. It frees the addresses of erased customers, and returns how many there are."""
    result = reencrypt(engine, Customer.email)
    # A customer's key is disabled for a day before it is erased, so a later run gets to that row.
    if failed := {row: why for row, why in result.failed.items() if not why.startswith("KEY_DISABLED")}:
        raise RuntimeError(f"these rows need attention: {failed}")
    return result.erased
