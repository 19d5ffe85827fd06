"""Uses encrypted columns under AsyncSession in a thread, after the main thread has returned."""

import asyncio
import sys
import threading

import sqlalchemy as sa
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

from qkms_client import Client
from qkms_client.sqlalchemy import EncryptedString


async def work(profile, key, index_key):
    with Client.from_profile(profile) as kms:
        email = sa.Column("email", EncryptedString(kms, key, index_key=index_key))
        users = sa.Table("users", sa.MetaData(), email)
        engine = create_async_engine("sqlite+aiosqlite://")
        try:
            async with engine.begin() as connection, AsyncSession(connection) as session:
                await connection.run_sync(users.create)
                threading.main_thread().join()
                await session.execute(users.insert(), [{"email": f"user-{number}"} for number in range(300)])
                print(await session.scalar(sa.select(email).where(email == "user-7")))
        finally:
            await engine.dispose()


if __name__ == "__main__":
    threading.Thread(target=asyncio.run, args=(work(*sys.argv[1:]),)).start()
