"""`qkms-node check` finds what would stop a node or cut it off, before it starts."""

import os
import re
import socket
import sys
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from qkms.fs.lock import locked_folder
from qkms_client.cli.main import main as qkms
from qkms_dev.cluster.ports import free_ports
from qkms_node.cli.check import errors, warnings
from qkms_node.config.fields import ConfigError
from qkms_node.config.node import Config, load
from qkms_node.service.cluster.bootstrap_mark import save_mark
from qkms_node.setup.bootstrap import ClusterSpec, InitialNode, bootstrap_cluster

KEY_FILE = 'mode = "keyfile"\nkey_file = "seal.key"'


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The folder of a new node on this machine, as if its data had a disk of its own: see test_conditions.py."""
    monkeypatch.setattr("qkms.fs.disks.Disks.reveals", lambda *_: False)
    # Between the ports of other tests and those of outgoing connections: the ports above it must be free too.
    [port] = free_ports(1, range(32_000, 32_600))
    nodes = [InitialNode.parse(f"node-1=127.0.0.1:{port}"), InitialNode.parse("node-2=10.0.0.2")]
    bootstrap_cluster(tmp_path / "new", ClusterSpec("example", nodes, "example"))
    return tmp_path / "new" / "node-1"


def changed(home: Path, old: str, new: str) -> Config:
    path = home / "node.toml"
    text = path.read_text()
    assert old in text
    path.write_text(text.replace(old, new, 1))
    return load(path)


def test_a_new_node_has_nothing_to_correct(home: Path) -> None:
    config = load(home / "node.toml")
    assert (list(errors(config)), list(warnings(config))) == ([], [])
    assert not config.node.data_dir.exists(), "a check changes nothing"


def of_another_node(home: Path) -> None:
    for name in ("node.pem", "node.key"):
        (home / name).write_bytes((home.parent / "node-2" / name).read_bytes())


def with_another_ca(home: Path) -> None:
    bootstrap_cluster(
        home.parent / "other", ClusterSpec("example", [InitialNode("node-1", "127.0.0.1")], "example")
    )
    (home / "ca.pem").write_bytes((home.parent / "other" / "node-1" / "ca.pem").read_bytes())


def with_a_guessable_seal(home: Path) -> None:
    key = load(home / "node.toml").seal.key_file
    assert key is not None
    key.write_bytes(bytes(32))
    key.chmod(0o600)


@pytest.mark.parametrize(
    ("spoil", "says"),
    [
        (of_another_node, "belongs to node-2, but node.id is node-1"),
        (with_another_ca, "other nodes would refuse"),
        (with_a_guessable_seal, "seal.key_file: "),
        (lambda home: (home / "node.key").write_text("?"), "node.key is not a valid private key"),
    ],
)
def test_a_problem_is_named_with_its_file(home: Path, spoil: Callable[[Path], object], says: str) -> None:
    spoil(home)
    assert any(says in error for error in errors(load(home / "node.toml"))), says


def test_what_may_be_intended_is_a_warning(home: Path) -> None:
    config = load(home / "node.toml")
    host, _, port = config.rpc.listen.rpartition(":")
    with socket.create_server((host, int(port))):
        assert [w.partition(":")[0] for w in warnings(config)] == ["rpc.listen"]
        with locked_folder(config.node.data_dir):
            assert list(warnings(config)) == [], "the node itself is running"
    config = changed(home, f'rpc_address = "{config.me.rpc_address}"', 'rpc_address = "kms.example.org:9201"')
    assert ["does not name kms.example.org" in w for w in warnings(config)] == [True]


def test_a_mistyped_id_in_raft_dial_is_a_warning(home: Path) -> None:
    path = home / "node.toml"
    dial = f'[raft.dial]\n{load(path).node.id} = "127.0.0.1:1"\nndoe-2 = "127.0.0.1:2"\n'
    path.write_text(f"{path.read_text()}\n{dial}")
    assert [warning.split()[:2] for warning in warnings(load(path))] == [["raft.dial:", "ndoe-2"]]


def test_the_advice_for_a_new_host_works(home: Path) -> None:
    before = load(home / "node.toml")
    config = changed(home, f'rpc_address = "{before.me.rpc_address}"', 'rpc_address = "kms.example.org:9201"')
    [advice] = re.findall(r"`qkms (.*?)`", "".join(warnings(config)))
    command = advice.replace("FILE", str(home / "node.pem")).replace("FOLDER", str(home.parent / "ca"))
    assert CliRunner().invoke(qkms, command).exit_code == 0
    assert [*errors(config), *warnings(config), *warnings(before)] == []


def test_every_listener_and_the_archive_are_tried(home: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        changed(home, "[audit]\n", '[audit]\narchive_dir = "absent"\n')
        config = changed(
            home,
            "[rpc]\n",
            f'[metrics]\nlisten = "127.0.0.1:0"\ntls_listen = "{address}"\n[rpc]\n',
        )
        config = changed(home, f'crypto_listen = "{config.rpc.crypto_listen}"', f'crypto_listen = "{address}"')
        found = [warning.partition(":")[0] for warning in warnings(config)]
    assert found == ["audit.archive_dir", "rpc.crypto_listen", "metrics.tls_listen"]


def test_the_files_and_ports_of_integrations_are_checked(home: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        listen = f"127.0.0.1:{taken.getsockname()[1]}"
        config = changed(
            home,
            "[access]",
            f"""[integrations.kmip]
listen = "{listen}"
certificate = "node.pem"
private_key = "other.key"

[integrations.xks]
listen = "127.0.0.1:0"
credentials_file = "aws.toml"

[access]""",
        )
        (home / "other.key").write_text("no key")
        (home / "aws.toml").write_text("credentials = 1")
        (home / "aws.toml").chmod(0o600)
        wrong = list(errors(config))
        assert [problem.partition(":")[0] for problem in wrong] == [
            "integrations.kmip.private_key",
            "integrations.xks.credentials_file",
        ]
        assert any(problem.startswith("integrations.kmip.listen") for problem in warnings(config))


def with_section(home: Path, section: str, fields: str) -> Config:
    return changed(home, "[access]", f'[{section}]\nlisten = "127.0.0.1:0"\n{fields}\n\n[access]')


def test_pre_shared_keys_are_checked(home):
    section = '[northbound]\nsaes = ["enc-*"]\npsk_file = "psks.txt"'
    config = with_section(home, "northbound.skip", section)
    file = home / "psks.txt"
    [missing] = warnings(config)  # removing the file is a way to withdraw all keys
    assert (list(errors(config)), "psks.txt has no pre-shared key" in missing) == ([], True)
    file.touch(0o600)
    file.write_text("enc-a:00\n")
    assert "psks.txt: line 1" in "".join(errors(config))
    file.write_text(f"enc-a:{'5a' * 32}\nrouter:{'5b' * 32}\n")
    [unknown] = warnings(config)
    assert "northbound.saes does not match router," in unknown
    file.write_text(f"enc-a:{'5a' * 32}\n")
    assert (list(errors(config)), list(warnings(config))) == ([], [])


def test_a_client_ca_is_checked(home: Path) -> None:
    config = with_section(home, "integrations.kmip", 'client_ca = "vendor.pem"')
    file = home / "vendor.pem"
    assert "integrations.kmip.client_ca" in "".join(errors(config))
    file.write_text("-----BEGIN CERTIFICATE-----\ndamaged")
    assert "vendor.pem" in "".join(errors(config))
    file.write_text("")
    assert (list(errors(config)), "vendor.pem has no PEM" in "".join(warnings(config))) == ([], True)
    file.write_bytes(config.tls.ca.read_bytes())
    assert (list(errors(config)), list(warnings(config))) == ([], [])


@pytest.mark.parametrize(
    ("section", "fields", "refused"),
    [
        ("integrations.kmip", 'client_names = ["a"]', "client_names: needs client_ca"),
        ("integrations.vault", "legacy_ciphers = true\nrequire_hybrid = true", "cannot be combined"),
        ("northbound.skip", 'certificate = "a"\n[northbound]\nsaes = ["*"]', "give both or neither"),
        ("northbound.skip", 'client_ca = "a"\n[northbound]\nsaes = ["*"]', "client_names: is required"),
    ],
)
def test_tls_fields_that_would_have_no_effect_are_refused(
    home: Path, section: str, fields: str, refused: str
) -> None:
    with pytest.raises(ConfigError, match=refused):
        with_section(home, section, fields)


@pytest.mark.parametrize(
    ("old", "new", "file", "says"),
    [
        ("[access]", '[tracing]\nendpoint = "http://127.0.0.1:4317"\n[access]', "", "tracing: .*pip install"),
        ('data_dir = "data"', 'data_dir = "ca.pem/data"', "", "node.data_dir: .*ca.pem is not a folder"),
        ("", "", "example.node-1.members.json", "cluster.members: .*is not a list of members"),
        ("", "", "data/roots.sealed", "seal.key_file: .*is missing"),
        (KEY_FILE, 'mode = "passphrase"\nsecret_file = "open"', "open", "seal.secret_file: .*set it to 0600"),
        (KEY_FILE, 'mode = "pkcs11"\nmodule = "a.so"\ntoken_label = "a"', "", "seal.mode: .*pip install"),
    ],
)
def test_what_would_end_serve_is_an_error(home, monkeypatch, old, new, file, says):
    for module in ("opentelemetry.sdk.trace", "pkcs11"):
        monkeypatch.setitem(sys.modules, module, None)
    if file:
        (home / file).parent.mkdir(exist_ok=True)
        (home / file).write_text("something")
        (home / file).chmod(0o644)
    [error] = errors(changed(home, old, new))
    assert re.match(says, error)


def test_read_only_folder_has_no_room_for_data_or_a_new_seal_key(home, monkeypatch):
    monkeypatch.setattr(os, "statvfs", lambda _: SimpleNamespace(f_flag=os.ST_RDONLY))
    found = [error.partition(":")[0] for error in errors(load(home / "node.toml"))]
    assert found == ["node.data_dir", "seal.key_file"]


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can create root's files")
@pytest.mark.parametrize("user", [0, 65532])
@pytest.mark.parametrize(("mode", "refused"), [(0o440, 0), (0o444, 2)])
def test_credentials_may_have_the_mode_of_a_kubernetes_secret(home, monkeypatch, user, mode, refused):
    with_section(home, "northbound.skip", '[northbound]\nsaes = ["*"]\npsk_file = "psks.txt"')
    config = with_section(home, "integrations.xks", 'credentials_file = "aws.toml"')
    credential = f'access_key_id = "{"A" * 20}", secret_access_key = "{"a" * 43}", principal = "aws"'
    for name, text in (("psks.txt", f"a:{'5a' * 32}"), ("aws.toml", f"credentials = [{{ {credential} }}]")):
        (home / name).write_text(text)
        (home / name).chmod(mode)
    monkeypatch.setattr(os, "geteuid", lambda: user)
    assert ["lets other users access it" in error for error in errors(config)] == [True] * refused


def test_only_node_that_has_run_before_needs_its_data(tmp_path):
    bootstrap_cluster(tmp_path / "new", ClusterSpec("example", [InitialNode("node-1", "127.0.0.1")], "example"))
    home = tmp_path / "new/node-1"
    save_mark(config := load(home / "node.toml"))
    [error] = errors(config)
    assert f"delete {home}/example.node-1.bootstrapped" in error
    assert not list(errors(changed(home, "[cluster]\n", "[cluster]\nawait_restore = true\n")))
    assert not list(errors(changed(home, "await_restore", "joining")))


def test_a_file_that_the_nodes_user_cannot_open_is_named(home: Path) -> None:
    config = load(home / "node.toml")
    journal = config.node.data_dir / "raft/journal"
    journal.parent.mkdir(parents=True)
    (config.node.data_dir / "notes").touch(0)  # not the node's
    journal.touch(0)
    if not os.geteuid():
        for path in (config.node.data_dir, journal.parent):
            os.chown(path, 1000, 1000)
    [problem] = [each for each in errors(config) if "cannot open" in each]
    assert f"cannot open {journal}, as after a start as root" in problem
