"""Whose settings enrolment hands to a new node."""

import tomllib

import pytest
from msgspec.structs import replace
from tests.unit.qkms_node.api.test_enrolment import asking, cluster  # noqa: F401

from qkms_dev.cluster.waits import patient
from qkms_node.config.node import load
from qkms_node.ledger.commands import ReportSettings
from qkms_node.ledger.members.records import SettingsRecord
from qkms_node.pki.csr import make_csr
from qkms_node.service.cluster.shared_config import SharedConfig
from qkms_node.setup.join_input import JoinFailed

HSM = '[seal]\nmode = "pkcs11"\nmodule = "/opt/hsm.so"\ntoken_label = "qkms"\n'


@pytest.fixture
async def nodes(cluster):  # noqa: F811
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


async def test_a_witness_passes_on_the_settings_of_a_member_that_holds_roots(nodes):
    await nodes.invite("node-3", witness=True)
    await nodes.invite("node-4")
    base = nodes.node.node.base
    me = replace(base.config.me, id="node-3", witness=True)
    config = replace(
        base.config,
        node=replace(base.config.node, id="node-3"),
        cluster=replace(base.config.cluster, members=(base.config.me, me)),
    )
    inherited = tomllib.loads(SharedConfig(config, base.members, base.store).render_inherited("node-4"))
    assert (inherited["origin"]["id"], inherited["origin"]["witness"]) == ("node-1", False)
