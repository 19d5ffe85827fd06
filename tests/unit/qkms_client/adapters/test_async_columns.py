"""Under AsyncSession, the event loop runs whenever a column waits for the cluster."""

import asyncio
import subprocess
import sys

import pytest
import sqlalchemy as sa
from sqlalchemy import orm
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

from basics.unique_keys import create_key
from qkms_client.sqlalchemy import EncryptedString
from qkms_dev.cluster.waits import patient
from sdk_programs import late_thread
from sdk_rigs.profile_files import write_profile

pytestmark = [pytest.mark.node, pytest.mark.slow]


@pytest.mark.parametrize("allow_leases", [False, True])
async def test_no_call_blocks_the_event_loop(kms, monkeypatch, allow_leases):
    key = create_key(kms, allow_leases=allow_leases)
    index_key = create_key(kms, "HMAC_SHA256", allow_older_versions=True)

    class Base(orm.DeclarativeBase):
        pass

    class User(Base):
        __tablename__ = "users"
        id = sa.Column(sa.Integer, primary_key=True)
        email = sa.Column(EncryptedString(kms, key, index_key=index_key))

    loop = asyncio.get_running_loop()
    run = kms._run
    calls = []

    def run_after_a_turn_of_the_loop(flow):
        asyncio.run_coroutine_threadsafe(asyncio.sleep(0), loop).result(patient(10))
        calls.append(flow)
        return run(flow)

    monkeypatch.setattr(kms, "_run", run_after_a_turn_of_the_loop)
    engine = create_async_engine("sqlite+aiosqlite://")
    try:
        async with engine.begin() as connection, AsyncSession(connection) as session:
            await connection.run_sync(Base.metadata.create_all)
            session.add(User(email="ada"))
            await session.execute(sa.insert(User), [{"email": "bob"}, {"email": "eve"}])
            assert (await session.scalar(sa.select(User).where(User.email == "bob"))).email == "bob"
            assert set(await session.scalars(sa.select(User.email))) == {"ada", "bob", "eve"}
            rows = await connection.stream(User.__table__.select())
            assert {row.email async for row in rows} == {"ada", "bob", "eve"}
            both = await session.stream(sa.union_all(sa.select(User.email), sa.select(User.email)))
            assert len(await both.all()) == 6
    finally:
        await engine.dispose()
    assert calls


def test_a_thread_goes_on_after_the_main_thread_has_returned(server, kms, tmp_path):
    profile = write_profile(server.profile("shop"), tmp_path / "profile.toml")
    keys = create_key(kms, allow_leases=True), create_key(kms, "HMAC_SHA256", allow_older_versions=True)
    command = [sys.executable, late_thread.__file__, profile, *keys]
    done = subprocess.run(command, capture_output=True, text=True, timeout=patient(60), check=True)
    assert done.stdout == "user-7\n", done.stderr
