"""A node and databases for the adapters' tests, and the code of their guides."""

import re
from contextlib import ExitStack, contextmanager
from pathlib import Path
from runpy import run_path
from uuid import uuid4

import pytest
import sqlalchemy as sa

from postgres import run_postgres
from qkms_client import Client
from qkms_client.testing import MemoryServer
from qkms_dev.cluster.waits import patient

DOCS = Path(__file__).parents[4] / "docs/develop"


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


@pytest.fixture(params=["sqlite", "postgresql"])
def create_engine(request, tmp_path):
    """Returns a function that creates an empty database, and returns its engine."""

    @contextmanager
    def create():
        name = f"test_{uuid4().hex}"
        url = f"sqlite:///{tmp_path}/{name}.db"
        if request.param == "postgresql":
            url = request.getfixturevalue("postgres")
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


def create_key(kms, algorithm="AES_256_GCM", **settings):
    return kms.create_key(f"key-{uuid4().hex[:12]}", algorithm=algorithm, **settings).key_id


def load_guide(name, kms, folder, *replaced):
    """Returns the names that a page's code defines."""
    code = "\n".join(re.findall(r"^```python\n(.*?)^```", (DOCS / name).read_text(), re.DOTALL | re.MULTILINE))
    (folder / "guide.py").write_text(code.replace(*replaced) if replaced else code)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Client, "from_profile", lambda: kms)
        return run_path(str(folder / "guide.py"))


def count_calls(monkeypatch, kms, *methods):
    """Returns a list that receives the name of each call of these methods."""
    calls = []
    for name in methods:

        def counted(*arguments, _name=name, _call=getattr(kms, name), **options):  # noqa: B008
            calls.append(_name)
            return _call(*arguments, **options)

        monkeypatch.setattr(kms, name, counted)
    return calls
