"""A PostgreSQL server and a PgBouncer of the tests' own, which listen only on Unix sockets."""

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
        options = _prepare_folder(folder)
        initdb = [programs / "initdb", "--no-sync", "--auth=trust", "--username=test", "--encoding=UTF8", "data"]
        subprocess.run(initdb, check=True, stdout=subprocess.DEVNULL, **options)
        settings = ["--listen-addresses=", "--fsync=off", "--jit=off", "--log-min-messages=log"]
        command = [programs / "postgres", "-D", "data", "-k", folder, *settings]
        with subprocess.Popen(command, stderr=subprocess.PIPE, text=True, **options) as server:
            try:
                _wait_for_line(server, "ready to accept connections")
                yield sa.make_url(f"postgresql+pg8000://test@/postgres?unix_sock={folder}/.s.PGSQL.5432")
            finally:
                server.send_signal(signal.SIGQUIT)


@contextmanager
def run_pgbouncer(url):
    """Yields the URL, for psycopg 3, of a pool that gives each transaction a fresh session of that database."""
    program = shutil.which("pgbouncer") or shutil.which("pgbouncer", path="/usr/sbin")
    if program is None:
        pytest.skip("PgBouncer is not installed: run `make test-tools` as root")
    with tempfile.TemporaryDirectory(prefix="qkms-pgbouncer-", dir="/tmp") as folder:
        Path(folder, "pool.ini").write_text(
            f"[databases]\n* = host={Path(url.query['unix_sock']).parent} user=test\n"
            f"[pgbouncer]\nunix_socket_dir = {folder}\nauth_type = any\n"
            "pool_mode = transaction\nserver_reset_query_always = 1\n"
        )
        options = _prepare_folder(folder)
        with subprocess.Popen([program, "pool.ini"], stderr=subprocess.PIPE, text=True, **options) as pool:
            try:
                _wait_for_line(pool, "process up")
                yield url.set(drivername="postgresql+psycopg", query={"host": folder, "port": "6432"})
            finally:
                pool.kill()


def _prepare_folder(folder):
    """Returns the options of a process that works in the folder. Both programs refuse to run as root."""
    options = {"cwd": folder, "env": {"LC_ALL": "C"}}
    if os.geteuid() == 0:
        user = pwd.getpwnam("nobody")
        for path in (Path(folder), *Path(folder).iterdir()):
            os.chown(path, user.pw_uid, user.pw_gid)
        options |= {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": []}
    return options


def _wait_for_line(server, text):
    log = []
    while not log or text not in log[-1]:
        log.append(server.stderr.readline())
        assert log[-1], "".join(log)
    server.stderr.close()  # it ignores SIGPIPE, but would wait for a full pipe
