"""The member file lists the members that the configuration lacks."""

import pytest
from msgspec.structs import replace

from one_node import local_node
from qkms.pki.development import DevelopmentPki, Identity
from qkms_node.config.fields import ConfigError
from qkms_node.ledger.members.records import MemberRecord, MemberRole
from qkms_node.ledger.state import State
from qkms_node.service.cluster.member_file import load_members, member_file, save_members, select_unlisted
from qkms_node.service.cluster.members import Members

LATER = MemberRecord("node-2", "127.0.0.2:9101", "127.0.0.2:9201", "sae-2", MemberRole.LEARNER)


@pytest.fixture
def config(tmp_path):
    return local_node.config(tmp_path, DevelopmentPki(tmp_path / "pki").issue(Identity("node", "node-1")), ())


def test_file_exists_only_while_there_are_unlisted_members(config):
    initial = Members(config).initial
    save_members(config, select_unlisted(config, [*initial, LATER]))
    assert [(m.id, m.raft_address) for m in load_members(config)] == [("node-2", "127.0.0.2:9101")]
    save_members(config, select_unlisted(config, initial))
    assert not member_file(config).exists()


@pytest.mark.parametrize("content", [b"", b"{}", b'[{"id": "x"}]', b"\xff", b"[" * 10_000])
def test_damaged_file_is_not_taken_for_an_empty_one(config, content):
    member_file(config).write_bytes(content)
    with pytest.raises(ConfigError, match="delete it"):
        load_members(config)


def test_node_without_a_ledger_has_qkd_links_to_listed_and_remembered_members(config):
    """With `raft.link_keys = "require_qkd"`, it gets no ledger without them."""
    later = select_unlisted(config, [LATER])
    joining = replace(config, cluster=replace(config.cluster, joining=True, members=(config.me, *later)))
    for members in (Members(config, later), Members(joining)):
        assert [peer.sae_id for peer in members.peers(State()).values()] == ["sae-2"]
