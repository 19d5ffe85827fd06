"""Whose settings enrolment hands to a new node."""

import asyncio
import tomllib

import click
import pytest
import tomli_w

from one_node.enrolling_node import asking
from one_node.enrolling_node import cluster as cluster
from qkms.fs.redaction import HIDDEN
from qkms_dev.cluster.waits import patient
from qkms_node.cli.join import command
from qkms_node.config.node import load
from qkms_node.ledger.commands import ReportSettings
from qkms_node.ledger.members.records import SettingsRecord
from qkms_node.pki.csr import make_csr
from qkms_node.service.enrolment.shared_config import SharedConfig
from qkms_node.setup.join_input import JoinFailed

pytestmark = [pytest.mark.node, pytest.mark.slow]

HSM = '[seal]\nmode = "pkcs11"\nmodule = "/opt/hsm.so"\ntoken_label = "qkms"\n'


@pytest.fixture
async def nodes(cluster):
    """node-1 enrols, and has a key file. node-2, which is down, has an HSM."""
    base = cluster.node.node.base
    await base.store.wait_for(lambda state: "node-1" in state.member_settings, patient(10))
    await cluster.invite("node-2", site="b")
    await base.proposer.execute(ReportSettings("node-2", SettingsRecord(HSM, (), "pkcs11")))
    return cluster


async def fetch_inherited(nodes, **place):
    invitation = await nodes.invite("node-4", **place)
    response = await nodes.ask(asking(invitation, make_csr("qkms.dev", "node-4")[1]))
    return tomllib.loads(response.inherited_config)


@pytest.mark.parametrize(("is_removed", "site"), [(False, "b"), (True, "b"), (False, "c")])
async def test_a_successor_inherits_from_the_old_member(nodes, is_removed, site):
    if is_removed:
        await nodes.operator.remove_member("node-2")
    inherited = await fetch_inherited(nodes, replaces="node-2", site=site)
    assert (inherited["origin"]["id"], inherited["origin"]["same_site"]) == ("node-2", site == "b")
    assert inherited["settings"] == tomllib.loads(HSM)


async def test_another_node_inherits_from_the_enrolling_one_and_learns_of_other_seals(nodes):
    inherited = await fetch_inherited(nodes)
    assert (inherited["origin"]["id"], inherited["settings"]["seal"]["mode"]) == ("node-1", "keyfile")
    assert inherited["seal_modes"] == ["keyfile", "pkcs11"]
    assert "ca" not in inherited["settings"]


async def test_options_that_give_no_valid_file_can_be_corrected_with_the_same_token(nodes):
    token = (await nodes.invite("node-4")).token
    with pytest.raises(JoinFailed, match=r"both are required in mode pkcs11; run the command again"):
        await nodes.join(nodes.fingerprint, token, seal="pkcs11")
    fields = ["seal.module=/opt/hsm.so", "seal.token_label=7"]
    seal = load(await nodes.join(nodes.fingerprint, token, seal="pkcs11", settings=fields)).seal
    assert (seal.mode, seal.token_label) == ("pkcs11", "7")


@pytest.mark.parametrize(("witness", "origin"), [(True, "node-3"), (False, "node-1")])
async def test_only_a_witness_inherits_from_a_witness(nodes, witness, origin):
    await nodes.invite("node-3", witness=True)
    base = nodes.node.node.base
    await base.proposer.execute(ReportSettings("node-3", SettingsRecord('[log]\nlevel = "debug"', (), "keyfile")))
    await nodes.invite("node-4", replaces="node-3", witness=witness)
    inherited = tomllib.loads(SharedConfig(base.config, base.members, base.store).render_inherited("node-4"))
    assert inherited["origin"]["id"] == origin


async def run_join(nodes, settings, capsys):
    """Replaces node-2, which has these settings; returns what the command prints."""
    record = SettingsRecord(tomli_w.dumps(settings), (), settings["seal"]["mode"])
    await nodes.node.node.base.proposer.execute(ReportSettings("node-2", record))
    token = (await nodes.invite("node-4", replaces="node-2", site="b")).token
    words = [f"--token={token}", f"--server={nodes.enrol}", f"--ca-fingerprint={nodes.fingerprint}"]
    root = click.Group(params=[click.Option(["--config", "config_file"])], commands=[command])
    await asyncio.to_thread(root.main, ["join", *words, f"--dir={nodes.folder / 'new'}"], standalone_mode=False)
    return capsys.readouterr().out


def with_telemetry(**fields):
    return {"kme_id": "kme-2", "kme_url": "https://127.0.0.1:9301", "telemetry": [{"qber": "/qber", **fields}]}


async def test_join_shows_every_library_file_and_url_that_the_old_member_chose(nodes, capsys):
    library = nodes.folder / "other.so"
    token = nodes.folder / "token"
    library.touch()
    token.touch(mode=0o600)
    token.write_text("abc")
    url = "https://127.0.0.1:9302/figures"
    seal = {"mode": "pkcs11", "module": str(library), "token_label": "qkms"}
    said = await run_join(nodes, {"seal": seal, "qkd": with_telemetry(url=url, token_file=str(token))}, capsys)
    assert [shown for shown in (str(library), str(token), url) if shown not in said] == []


@pytest.mark.parametrize(
    ("fields", "missing"),
    [
        ({"token_file": "token"}, "token_file"),
        ({"ca": "vendor.pem"}, "ca"),
        ({"url": f"https://{HIDDEN}"}, "url"),
    ],
)
async def test_join_lists_what_the_telemetry_of_a_successor_lacks(nodes, capsys, fields, missing):
    qkd = with_telemetry(**{"url": "https://127.0.0.1:9302/figures"} | fields)
    said = await run_join(nodes, {"seal": {"mode": "peers"}, "qkd": qkd}, capsys)
    assert f"(qkd.telemetry.{missing})" in said.partition("Supply these")[2]


async def test_join_lists_the_backup_folder_apart_from_the_secrets(nodes, capsys):
    backups = nodes.folder / "unmounted"
    qkd = with_telemetry(url="https://127.0.0.1:9302/figures", token_file="token")
    said = await run_join(nodes, {"seal": {"mode": "peers"}, "backup": {"dir": str(backups)}, "qkd": qkd}, capsys)
    folders, secrets = said.partition("Mount or create")[2].split("Supply these")
    assert f"{backups}  (backup.dir)" in folders
    assert "backup.dir" not in secrets
