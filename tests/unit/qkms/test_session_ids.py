"""Reserved session ids: only their initiator may open them, and no other id is mistaken for one."""

import hashlib
from uuid import RFC_4122, UUID, uuid4, uuid5

from hypothesis import given
from hypothesis import strategies as st

from qkms.session_ids import may_open, owned_id

ALICE = "spiffe://qkms.dev/service/alice"
MALLORY = "spiffe://qkms.dev/service/mallory"


def lp(*parts: bytes) -> bytes:
    return b"".join(len(part).to_bytes(2, "big") + part for part in parts)


def test_reserved_ids_do_not_change_between_releases() -> None:
    owner = hashlib.sha256(lp(b"qkms/session-owner/v1", ALICE.encode())).hexdigest()[:15]
    name = int.from_bytes(hashlib.sha256(lp(b"qkms/session-of-owner/v1", b"x")).digest()[:8], "big") >> 26
    low = 0b10 << 62 | 0x716B6D << 38 | name
    assert owned_id(ALICE, b"x").replace("-", "") == owner[:12] + "8" + owner[12:] + f"{low:016x}"


@given(st.text(max_size=80), st.binary(max_size=80))
def test_an_owned_id_is_a_uuid_that_only_its_owner_may_open(owner: str, name: bytes) -> None:
    identifier = owned_id(owner, name)
    assert str(UUID(identifier)) == identifier
    assert (UUID(identifier).variant, UUID(identifier).version) == (RFC_4122, 8)
    assert may_open(identifier, owner)
    assert not may_open(identifier, MALLORY)


def test_different_names_of_one_owner_give_different_ids() -> None:
    assert len({owned_id(ALICE, bytes([number])) for number in range(256)}) == 256


@given(st.uuids())
def test_anyone_may_open_other_ids(identifier: UUID) -> None:
    assert may_open(str(identifier), MALLORY)


def test_anyone_may_open_random_and_name_based_uuids() -> None:
    for identifier in (uuid4(), uuid5(uuid4(), "x"), UUID(int=0), UUID(int=2**128 - 1)):
        assert may_open(str(identifier), MALLORY)
