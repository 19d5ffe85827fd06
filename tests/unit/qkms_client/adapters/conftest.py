"""A node and databases for the adapters' tests, and the code of their guides."""

from contextlib import ExitStack, contextmanager
from uuid import uuid4

import pytest
import sqlalchemy as sa

from other_servers.mariadb import run_mariadb
from other_servers.postgres import run_postgres
from qkms_client.testing import MemoryServer
from qkms_dev.cluster.waits import patient


@pytest.fixture(scope="module")
def server():
    with MemoryServer(timeout_s=patient(15)) as running:
        yield running


@pytest.fixture(scope="module")
def kms(server):
    with server.client("shop") as client:
        yield client


@pytest.fixture(scope="session")
def postgres():
    with run_postgres() as url:
        yield url


@pytest.fixture(scope="session")
def mariadb():
    with run_mariadb() as url:
        yield url


@pytest.fixture(params=["sqlite", "postgresql", "mariadb"])
def create_engine(request, tmp_path):
    """Returns a function that creates an empty database, and returns its engine."""

    @contextmanager
    def create():
        name = f"test_{uuid4().hex}"
        url = f"sqlite:///{tmp_path}/{name}.db"
        if request.param != "sqlite":
            url = request.getfixturevalue("postgres" if request.param == "postgresql" else "mariadb")
            with sa.create_engine(url, isolation_level="AUTOCOMMIT", poolclass=sa.NullPool).connect() as admin:
                admin.exec_driver_sql(f"CREATE DATABASE {name}")
            url = url.set(database=name)
        engine = sa.create_engine(url)
        yield engine
        engine.dispose()

    with ExitStack() as engines:
        yield lambda: engines.enter_context(create())


@pytest.fixture
def engine(create_engine):
    return create_engine()
