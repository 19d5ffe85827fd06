"""A MariaDB server of the tests' own, which listens only on a Unix socket.

It runs outside strict mode, as many older installations do, and so cuts a value that is too long. With the path of
MySQL's `mysqld` in QKMS_MYSQLD, the same tests run on MySQL.
"""

import os
import shutil
import socket
import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path

import pytest
import sqlalchemy as sa

from qkms_dev.cluster.process import Process
from qkms_dev.cluster.waits import NotYet


@contextmanager
def run_mariadb():
    """Yields the URL of a new server; skips the test if MariaDB is not installed."""
    mysqld = os.environ.get("QKMS_MYSQLD")
    program = mysqld or shutil.which("mariadbd") or shutil.which("mariadbd", path="/usr/sbin")
    if program is None:
        pytest.skip("MariaDB is not installed: run `make test-tools` as root")
    # Not below tmp_path, whose path is too long for a socket.
    with tempfile.TemporaryDirectory(prefix="qkms-mariadb-", dir="/tmp") as folder:
        options = ["--no-defaults", f"--datadir={folder}/data", "--innodb-flush-log-at-trx-commit=0"]
        options += ["--user=root"] if os.geteuid() == 0 else []
        if mysqld:
            options += ["--mysqlx=off", "--skip-log-bin"]
            install = [mysqld, *options, "--initialize-insecure"]
        else:
            options += ["--innodb-log-file-size=8M", "--debug-no-sync"]
            install = ["mariadb-install-db", *options, "--auth-root-authentication-method=normal", "--force"]
        subprocess.run(install, check=True, stdout=subprocess.DEVNULL)
        options += [
            "--skip-networking",
            f"--socket={folder}/socket",
            "--sql-mode=",
            "--character-set-server=utf8mb4",
        ]
        server = Process("mariadb", [program, *options], Path(folder, "log"))
        server.start()
        try:
            server.wait_ready(lambda: _connect(f"{folder}/socket"))
            yield sa.make_url(f"mysql+pymysql://root@/mysql?unix_socket={folder}/socket")
        finally:
            server.kill()


def _connect(path):
    try:
        with socket.socket(socket.AF_UNIX) as probe:
            probe.connect(path)
    except OSError as error:
        raise NotYet(str(error)) from None
