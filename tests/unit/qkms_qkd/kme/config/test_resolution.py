"""The files of a KME: where it finds them, their trust domain, and reloading certificates."""

import signal
from pathlib import Path

import httpx
import pytest
from msgspec.structs import replace

from basics.eventually import until
from basics.sample_files import NETWORK_TOML
from kmes.certificates import TestAuthority
from kmes.kme_network import KmeNetwork
from qkms_qkd.kme.config.network_file import parse_network
from qkms_qkd.kme.config.resolution import resolve_settings, resolve_trust_domain
from qkms_qkd.kme.config.settings import DATABASE_NAME, TlsSection

SETTINGS = parse_network(NETWORK_TOML.encode()).settings("kme-1")
PEMS = ("ca.pem", "kme-1.pem", "kme-1.key")
STORE = f"data/kme-1/{DATABASE_NAME}"


def touch(*names):
    for path in map(Path, names):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch()


@pytest.mark.parametrize(
    ("present", "folder", "base"),
    [((), "etc", "etc"), (("ca.pem", STORE), "etc", "etc"), (PEMS, "etc", "."), (PEMS, ".", ".")],
)
def test_paths_follow_the_file_unless_the_working_directory_works(tmp_path, monkeypatch, present, folder, base):
    monkeypatch.chdir(tmp_path)
    touch(*present, *(f"etc/{name}" for name in PEMS))
    warnings = []
    settings = resolve_settings(SETTINGS, Path(folder), warnings.append)
    assert (settings.tls.files().ca, settings.kme.folder()) == (Path(base, "ca.pem"), Path(base, "data/kme-1"))
    assert bool(warnings) == (base != folder)


def test_store_in_the_working_directory_is_kept(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    pem = str(tmp_path / "all.pem")
    touch(pem)
    settings = replace(SETTINGS, tls=TlsSection(ca=pem, certificate=pem, private_key=pem))
    assert resolve_settings(settings, Path("etc"), pytest.fail).kme.data_dir == "etc/data/kme-1"
    touch(STORE)
    warnings = []
    assert resolve_settings(settings, Path("etc"), warnings.append).kme.data_dir == "data/kme-1"
    assert warnings[0].startswith("data_dir: read relative to the working directory")


def test_configured_trust_domain_wins_with_a_warning(tmp_path):
    leaf = TestAuthority(tmp_path, "example").issue("kme", "kme-1")
    settings = parse_network(f'trust_domain = "other"\n{NETWORK_TOML}'.encode()).settings("kme-1")
    settings = replace(settings, tls=replace(settings.tls, certificate=str(leaf.certificate)))
    warnings = []
    assert resolve_trust_domain(settings, warnings.append).kme.trust_domain == "other"
    assert warnings[0].endswith('set trust_domain = "example"')


@pytest.fixture
def running(tmp_path):
    network = KmeNetwork(tmp_path, 2, skip=True)
    network.start("kme-1")
    yield network
    network.stop_all()


def wait_logged(network, event):
    until(lambda: any(line["event"] == event for line in network.log("kme-1")), event)


@pytest.mark.cluster
@pytest.mark.slow
async def test_all_connections_move_to_a_new_ca_without_a_restart(running):
    old = running.authority
    new = TestAuthority(old.ca.parent)
    new.issue("operator", "admin")
    for kind in ("kme", "node"):
        new.issue(kind, f"{kind}-1")
        new.issue(kind, f"{kind}-2")
    running.start("kme-2")
    running.wait_stored("kme-1", "kme-2", 1)
    async with running.both_ends("kme-2", "kme-1") as (master, slave):
        [key] = await master.draw()
        assert (await slave.collect([key.key_id]))[0].key == key.key
    with running.http(running.node("kme-1"), running.skip_url("kme-1")) as http:
        assert http.get("/capabilities").status_code == 200
    with running.http(old.issue("node", "node-1"), running.url("kme-1")) as http, pytest.raises(httpx.HTTPError):
        http.get("/api/v1/keys/node-2/status")


@pytest.mark.cluster
@pytest.mark.slow
def test_sighup_reloads_and_survives_unusable_files(running):
    (running.folder / "pki" / "kme-kme-1.key").write_bytes(running.operator.private_key.read_bytes())
    running.signal("kme-1", signal.SIGHUP)
    wait_logged(running, "tls.certificate_unusable")
    assert running.admin_links("kme-1")
    assert "kme.restart_needed" not in running.log_file("kme-1").read_text()
    running.authority.issue("kme", "kme-1")
    running.config("kme-1").write_text("")
    running.signal("kme-1", signal.SIGHUP)
    wait_logged(running, "kme.certificates_reloaded")
    wait_logged(running, "kme.restart_needed")
