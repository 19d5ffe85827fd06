"""The settings that `qkms status` compares: all that must agree, and nothing that belongs to one machine."""

from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from msgspec.structs import replace

from basics.sample_files import NODE_TOML, write_node_toml
from qkms.pki.authority import Authority
from qkms.pki.chains import to_pem
from qkms_node.config.node import load
from qkms_node.config.sections import LimitsSection
from qkms_node.config.shared import describe_shared
from qkms_node.config.tls import IntegrationsSection, ListenerSection


@pytest.fixture
def config(tmp_path):
    return load(write_node_toml(tmp_path, NODE_TOML))


def list_differences(one, other):
    first, second = describe_shared(one), describe_shared(other)
    return sorted(name for name in first.keys() & second.keys() if first[name] != second[name])


def test_every_limit_is_reported(config):
    assert {f"limits.{name}" for name in LimitsSection.__struct_fields__} <= describe_shared(config).keys()


def test_administrators_are_compared_in_any_order_but_not_named(config):
    def administered_by(*admins):
        return replace(config, access=replace(config.access, admin=admins))

    assert list_differences(administered_by("alice", "bob"), administered_by("bob", "alice")) == []
    assert list_differences(administered_by("alice", "bob"), administered_by("alice", "eve")) == ["access.admin"]
    assert "alice" not in str(describe_shared(administered_by("alice")))


def test_listeners_are_compared_without_their_addresses_and_files(config):
    def with_kmip(**fields):
        return replace(config, integrations=IntegrationsSection(kmip=ListenerSection(**fields)))

    plain = with_kmip(listen="10.0.0.1:5696")
    assert list_differences(plain, config) == []
    assert (
        list_differences(plain, with_kmip(listen="10.0.0.2:1", certificate=Path("a"), private_key=Path("b"))) == []
    )
    assert list_differences(plain, with_kmip(listen="10.0.0.1:1", client_ca=Path("a"))) == [
        "integrations.kmip.client_ca"
    ]


def test_trusted_cas_are_compared_by_content(config, tmp_path):
    for name in "ab":
        Authority.create(tmp_path / name, name)
    one, other = ((tmp_path / name / "ca.pem").read_bytes() for name in "ab")

    def trusting(name, pem):
        (tmp_path / name).write_bytes(pem)
        return replace(config, tls=replace(config.tls, ca=tmp_path / name))

    assert list_differences(trusting("1", one), trusting("2", b"# a comment\n" + one)) == []
    intermediate = Authority.open(tmp_path / "a").sign_intermediate(
        ec.generate_private_key(ec.SECP256R1()).public_key(), "n"
    )
    assert list_differences(trusting("1", one), trusting("2", one + to_pem([intermediate]))) == []
    assert list_differences(trusting("1", one), trusting("2", one + other)) == ["tls.ca"]
    assert list_differences(trusting("1", one), trusting("2", b"damaged")) == ["tls.ca"]


def test_a_witness_reports_nothing_about_roots(config):
    members = tuple(replace(member, witness=True) for member in config.cluster.members)
    witness = describe_shared(replace(config, cluster=replace(config.cluster, members=members)))
    assert {name.partition(".")[0] for name in describe_shared(config).keys() - witness.keys()} == {
        "root",
        "seal",
        "raft",
        "northbound",
    }
