"""What a joining node makes of the settings that it inherits."""

import socket

import pytest

from one_node.inherited_settings import HSM, KME, SETTINGS
from one_node.inherited_settings import render as render
from qkms.fs.redaction import HIDDEN
from qkms_node.config.inheritance import list_duties
from qkms_node.config.node import load
from qkms_node.setup.join_config import JoinOptions
from qkms_node.setup.join_inherit import list_own_folders
from qkms_node.setup.join_input import JoinFailed


def test_only_a_successor_gets_the_partners(render, tmp_path):
    files = {"certificate": "sae.pem", "private_key": "sae.key"}
    partner = {"id": "bank", "sae_id": "B", "local_sae_id": "A", "kme_id": "k", "kme_url": "https://10.0.9.2"}
    for name in files.values():
        (tmp_path / name).write_text(name)
    given = SETTINGS | {"partners": [partner | files]}
    assert [each.certificate for each in render(given)[0].partners] == [tmp_path / "sae.pem"]
    assert render(given, sent={"replaces": ""})[0].partners == ()


def test_a_successor_gets_everything_at_its_own_host_and_learns_what_to_supply(render, tmp_path):
    config, inherited = render()
    assert (config.seal.mode, config.seal.token_label, config.seal.key_file) == ("pkcs11", "qkms", None)
    assert (config.rpc.crypto_listen, config.rpc.crypto_require_hybrid) == ("10.0.0.4:9204", True)
    assert config.rpc.max_queued_ms == 2_000
    assert (config.enrol.listen, config.enrol.address) == ("0.0.0.0:29203", "10.0.0.4:29203")
    assert (config.metrics.listen, config.metrics.tls_listen) == ("127.0.0.1:29400", "10.0.0.4:9401")
    listens = [section.listen for _, section in config.listener_sections]
    assert listens == ["10.0.0.4:9500", "10.0.0.4:8200", "10.0.0.4:443"]
    assert (config.audit.archive_dir, config.audit.rotate_bytes) == (tmp_path / "archive/node-4", 8192)
    assert (config.qkd.kme_id, config.qkd.require_hybrid) == ("vendor", True)
    assert {need.field: str(need.path) for need in inherited.needs} == {
        "seal.module": "/opt/hsm/lib.so",
        "seal.secret_file": f"{tmp_path}/pin",
        "integrations.xks.credentials_file": f"{tmp_path}/xks.toml",
    }
    assert inherited.warnings == []


def test_another_node_starts_without_duties_that_lack_files_but_keeps_the_seal(render, tmp_path):
    config, inherited = render(sent={"replaces": ""})
    assert (config.seal.mode, config.integrations.xks, config.qkd) == ("pkcs11", None, None)
    assert config.integrations.vault is not None
    assert [need.field for need in inherited.needs] == ["seal.module", "seal.secret_file"]
    path = tmp_path / "node.toml"
    text, _, left_out = path.read_text().partition("and uncomment:\n")
    path.write_text(f"{text}\n{left_out.replace('# ', '')}")
    assert load(path).integrations.xks.listen == "10.0.0.4:443"
    (tmp_path / "xks.toml").touch()
    assert render(sent={"replaces": ""})[0].integrations.xks is not None


@pytest.mark.parametrize("replaces", ["node-1", ""])
def test_a_new_node_is_asked_for_pre_shared_keys_and_moves_the_ping(render, tmp_path, replaces):
    (tmp_path / "xks.toml").touch()
    xks = SETTINGS["integrations"]["xks"] | {"ping_listen": "10.0.0.1:8080"}
    northbound = SETTINGS["northbound"] | {"psk_file": "psks.txt"}
    given = {"seal": {"mode": "peers"}, "integrations": {"xks": xks}, "northbound": northbound}
    config, inherited = render(given, sent={"replaces": replaces})
    assert [need.path for need in inherited.needs] == [config.northbound.psk_file] == [tmp_path / "psks.txt"]
    assert config.integrations.xks.ping_listen == "10.0.0.4:8080"


def test_on_one_machine_listeners_keep_their_distance_and_avoid_taken_ports(render):
    with socket.create_server(("127.0.0.1", 0)) as other:
        taken = other.getsockname()[1]
        settings = {
            "seal": {"mode": "keyfile", "key_file": "/tmp/seal.key"},
            "rpc": {"crypto_listen": "127.0.0.1:19204"},
            "metrics": {"listen": "127.0.0.1:0", "tls_listen": f"0.0.0.0:{taken - 30}"},
            "integrations": {"kmip": {"listen": "127.0.0.1:19171"}},
        }
        config, inherited = render(settings, "127.0.0.1:19131", "127.0.0.1:19101")
    assert (config.rpc.crypto_listen, config.metrics.listen) == ("127.0.0.1:19234", "127.0.0.1:0")
    assert config.metrics.tls_listen not in (f"0.0.0.0:{taken}", f"0.0.0.0:{taken - 30}")
    assert config.integrations.kmip.listen == "127.0.0.1:19211", "19201 belongs to node-1, even while it is down"
    assert [f"port {port} is taken" in str(inherited.warnings) for port in (taken, 19201)] == [True, True]
    assert str(config.seal.key_file) == "/tmp/node-4.key"


def test_a_listener_on_another_interface_is_pointed_out(render):
    config, inherited = render(
        {"seal": HSM, "integrations": {"kmip": {"listen": "192.168.7.1:5696"}}}, "[fd00::4]:9101"
    )
    assert config.integrations.kmip.listen == "[fd00::4]:5696"
    assert "another interface, 192.168.7.1" in inherited.warnings[0]


def test_a_witness_gets_nothing_that_needs_a_root(render):
    config, inherited = render(me={"witness": True}, sent={"replaces": ""})
    assert list_duties(inherited.settings) == ("metrics", "archive")
    assert (config.seal.mode, config.northbound, inherited.needs) == ("keyfile", None, [])


def test_options_override(render):
    config, inherited = render(
        seal="passphrase",
        crypto_listen="10.0.0.4:1",
        without=["xks", "skip"],
        settings=["integrations.vault.listen=0.0.0.0:1234", "qkd.max_qber=0.07", "seal.secret_fd=3"],
    )
    assert (config.seal.mode, config.seal.module, config.seal.secret_fd) == ("passphrase", None, 3)
    assert (config.rpc.crypto_listen, config.integrations.vault.listen) == ("10.0.0.4:1", "0.0.0.0:1234")
    assert (config.integrations.xks, config.northbound, config.qkd.max_qber) == (None, None, 0.07)
    assert inherited.needs == []


@pytest.mark.parametrize(
    ("options", "problem"),
    [
        ({"settings": ["metrics.lisen=a:1"]}, "no field of node.toml"),
        ({"settings": ["metrics"]}, "no field of node.toml"),
        ({"settings": ["metrics.listen=9400"]}, "--set metrics.listen: "),
        ({"settings": ["access.admin=[]"]}, "is not inherited"),
        ({"settings": ["seal.mode=peers"], "seal": "keyfile"}, "another option sets it too"),
        ({"without": ["crypto"], "crypto_listen": "a:1"}, "--without crypto"),
        ({"without": ["kme"], "kme_urls": ["https://a"]}, "--without kme"),
    ],
)
def test_unusable_options_are_refused(tmp_path, options, problem):
    with pytest.raises(JoinFailed, match=problem):
        JoinOptions(tmp_path, **options).parse_overrides()


def test_a_kme_is_inherited_only_within_its_site(render):
    config, inherited = render(origin={"same_site": False})
    assert config.qkd is None
    assert "is in another site" in inherited.warnings[0]
    other = render(kme_urls=["https://10.0.9.4"])[0].qkd
    assert (other.kme_id, other.require_hybrid, other.max_qber) == ("kme-4", False, 0.05)
    same = render(kme_urls=[KME["kme_url"]])[0].qkd
    assert (same.kme_id, same.require_hybrid) == ("vendor", True)
    left_behind = render({"seal": HSM, "qkd": KME | {"kme_url": "https://127.0.0.1:9301"}})[1]
    assert "was on the machine of node-1" in left_behind.warnings[0]


@pytest.mark.parametrize(
    ("case", "warning"),
    [
        ({"seal": "keyfile", "sent": {"seal_modes": ("pkcs11",)}}, "other members use pkcs11"),
        ({"origin": {"witness": True}, "sent": {"replaces": "", "seal_modes": ()}}, "is a witness"),
        (
            {"given": {"seal": {"mode": "keyfile", "key_file": "/mnt/none/k"}}, "sent": {"replaces": ""}},
            "beside",
        ),
    ],
)
def test_a_weaker_seal_is_never_silent(render, case, warning):
    config, inherited = render(**case)
    assert config.seal.mode == "keyfile"
    assert any(warning in each for each in inherited.warnings)


@pytest.mark.parametrize(
    "settings",
    [
        {"access": {"admin": ["*"]}},
        {"tls": {"ca": "/etc/other.pem"}},
        {"seal": {"future": 1}},
        {"qkd": {"kmes": 1}},
    ],
)
def test_settings_that_no_node_inherits_are_refused(render, settings):
    with pytest.raises(JoinFailed, match="the cluster"):
        render(settings)


def test_a_setting_of_a_newer_release_does_not_matter_in_a_duty_that_is_left_out(render):
    settings = {"seal": HSM, "integrations": {"kmip": {"listen": "10.0.0.1:5696", "future": 1}}}
    with pytest.raises(JoinFailed, match=r"integrations\.kmip\.future, which this release lacks.*--without"):
        render(settings)
    assert render(settings, without=["kmip"])[0].integrations.kmip is None
    assert render(settings, me={"witness": True})[0].integrations.kmip is None


@pytest.mark.parametrize("name", ["../outside", "data/../../outside", "~/outside"])
def test_a_folder_outside_the_own_one_is_never_created(render, tmp_path, monkeypatch, name):
    monkeypatch.setenv("HOME", str(tmp_path.parent))
    _, inherited = render({"seal": {"mode": "peers"}, "backup": {"dir": name}})
    assert list_own_folders(inherited.settings, tmp_path) == []
    assert [(need.field, need.path) for need in inherited.needs] == [("backup.dir", tmp_path.parent / "outside")]


def test_a_url_that_was_withheld_has_to_be_supplied(render):
    settings = {"seal": {"mode": "peers"}, "tracing": {"endpoint": f"https://{HIDDEN}"}}
    assert [need.field for need in render(settings)[1].needs] == ["tracing.endpoint"]
    config, inherited = render(settings, sent={"replaces": ""})
    assert (config.tracing, list(inherited.waiting)) == (None, ["tracing"])
