"""The command line of qkms-kme: help, version, and errors that say what to do."""

import json
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from kmes.kme_network import KmeNetwork, qkms_kme

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def test_help_explains_the_configuration_and_the_faults() -> None:
    shown = qkms_kme("serve", "--help").stdout
    for word in (
        "[kme]",
        "link_listen",
        "[[saes]]",
        "[[links]]",
        "pulse_rate_hz",
        "intercept_resend",
        "kme.ready",
    ):
        assert word in shown


def test_version() -> None:
    command = [sys.executable, "-m", "qkms_qkd.kme", "--version"]
    assert subprocess.run(command, check=True, capture_output=True, text=True).stdout.split()[0] == "qkms-kme"


@pytest.mark.parametrize(
    ("old", "new", "status", "said"),
    [
        ("max_stored = 200", "max_stored = 0", 2, "keys.max_stored: must be from 1"),
        ("[kme]", "[km]", 2, "km: is not a setting"),
        ("ca.pem", "none.pem", 1, "none.pem"),
    ],
)
def test_invalid_settings_are_named_without_a_traceback(
    tmp_path: Path, old: str, new: str, status: int, said: str
) -> None:
    network = KmeNetwork(tmp_path, 2)
    file = network.config("kme-1")
    file.write_text(file.read_text().replace(old, new))
    answer = qkms_kme("serve", "--config", file)
    assert answer.returncode == status
    assert said in answer.stderr
    assert "Traceback" not in answer.stderr


def test_a_port_in_use_is_named(tmp_path: Path) -> None:
    network = KmeNetwork(tmp_path, 2)
    port = int(network.url("kme-1").rpartition(":")[2])
    with socket.create_server(("127.0.0.1", port)):
        answer = qkms_kme("serve", "--config", network.config("kme-1"))
    assert answer.returncode == 1
    assert f"kme.listen: cannot listen on 127.0.0.1:{port}" in answer.stderr
    assert "Traceback" not in answer.stderr


@pytest.mark.parametrize(
    ("file", "content", "said"),
    [("kme.sqlite", b"not a database, but a text" * 100, "kme.sqlite"), ("store.key", b"short", "store.key")],
)
def test_a_damaged_data_dir_is_named(tmp_path: Path, file: str, content: bytes, said: str) -> None:
    network = KmeNetwork(tmp_path, 2)
    network.data_dir("kme-1").mkdir()
    path = network.data_dir("kme-1") / file
    path.write_bytes(content)
    path.chmod(0o600)
    answer = qkms_kme("serve", "--config", network.config("kme-1"))
    assert answer.returncode == 1
    assert said in answer.stderr
    assert "Traceback" not in answer.stderr


def test_the_log_is_json_and_names_the_listeners(quiet_pair: KmeNetwork) -> None:
    ready = [line for line in quiet_pair.log("kme-1") if line["event"] == "kme.ready"]
    assert len(ready) == 1
    assert ready[0]["listen"] in quiet_pair.url("kme-1")
    assert ready[0]["links"] == ["kme-2"]
    assert isinstance(ready[0]["hybrid_tls_group"], bool)
    assert json.dumps(ready[0])


@pytest.mark.parametrize("arguments", [[], ["--config", "a.toml", "--network", "b.toml"]])
def test_serve_takes_exactly_one_file(arguments: list[str]) -> None:
    done = qkms_kme("serve", *arguments)
    assert done.returncode == 2
    assert "either --config or --network" in done.stderr


@pytest.mark.parametrize("command", [[], ["serve"], ["map"], ["plan"], ["simulate"], ["conformance"]])
def test_short_help_option(command: list[str]) -> None:
    done = qkms_kme(*command, "-h")
    assert done.returncode == 0
    assert done.stdout.startswith(" ".join(["Usage: qkms-kme", *command]))


def test_unique_prefixes_of_options_are_accepted() -> None:
    assert qkms_kme("--vers").stdout.startswith("qkms-kme ")
    done = qkms_kme("serve", "--conf", "absent.toml")
    assert done.returncode == 2
    assert "absent.toml: cannot be read" in done.stderr
