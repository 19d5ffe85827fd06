"""A PostgreSQL server of the tests' own, which listens only on a Unix socket."""

import os
import pwd
import shutil
import signal
import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path

import pytest
import sqlalchemy as sa


@contextmanager
def run_postgres():
    """Yields the URL of a new server; skips the test if PostgreSQL is not installed."""
    found = shutil.which("initdb") or max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)
    if found is None:
        pytest.skip("PostgreSQL is not installed: run `make test-tools` as root")
    programs = Path(found).resolve().parent
    # Not below tmp_path, which only its owner can enter, and whose path is too long for a socket.
    with tempfile.TemporaryDirectory(prefix="qkms-postgres-", dir="/tmp") as folder:
        options = {"cwd": folder, "env": {"LC_ALL": "C"}}
        if os.geteuid() == 0:  # PostgreSQL refuses to run as root
            user = pwd.getpwnam("nobody")
            os.chown(folder, user.pw_uid, user.pw_gid)
            options |= {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": []}
        initdb = [programs / "initdb", "--no-sync", "--auth=trust", "--username=test", "--encoding=UTF8", "data"]
        subprocess.run(initdb, check=True, stdout=subprocess.DEVNULL, **options)
        settings = ["--listen-addresses=", "--fsync=off", "--jit=off", "--log-min-messages=log"]
        command = [programs / "postgres", "-D", "data", "-k", folder, *settings]
        with subprocess.Popen(command, stderr=subprocess.PIPE, text=True, **options) as server:
            try:
                log = []
                while not log or "ready to accept connections" not in log[-1]:
                    log.append(server.stderr.readline())
                    assert log[-1], "".join(log)
                server.stderr.close()  # it ignores SIGPIPE, but would wait for a full pipe
                yield sa.make_url(f"postgresql+pg8000://test@/postgres?unix_sock={folder}/.s.PGSQL.5432")
            finally:
                server.send_signal(signal.SIGQUIT)
