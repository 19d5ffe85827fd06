"""The CAs of a node are found by its id, and those that have outlived it are revoked or reported."""

from types import SimpleNamespace

import pytest
from cryptography.hazmat.primitives.serialization import Encoding

from ledgers.ledger_world import request
from ledgers.node_cas import OTHER, STOLEN, certificate, form_cluster, give_ca, report, revoke
from qkms.pki.algorithms import P256, generate_key
from qkms.pki.authority import Authority
from qkms.pki.hierarchy import Certificate
from qkms.pki.intermediates import Intermediate
from qkms_node.access.ca_files import KnownCas
from qkms_node.errors import InvalidField
from qkms_node.ledger import commands as c
from qkms_node.ledger.certificates.records import Selector, Source
from qkms_node.ledger.members.cluster_version import SUPPORTED
from qkms_node.service.certificates.impact import assess
from qkms_node.service.certificates.node_cas import list_valid_cas, select_missed
from qkms_node.service.certificates.resolution import Resolution, Target, resolve

FIRST = Intermediate("f" * 64, "node-2", 1, 2**47)
"""The CA that `init` gave node-2, which the ledger has never listed."""


@pytest.fixture
def world():
    return form_cluster(SUPPORTED)


def sign(root, node_id):
    return Certificate(root.sign_intermediate(generate_key(P256).public_key(), node_id).public_bytes(Encoding.DER))


def test_a_nodes_id_names_all_its_cas_also_after_its_removal(world):
    give_ca(world, "node-1", "3" * 64)
    give_ca(world, "node-2", STOLEN)
    give_ca(world, "node-2", OTHER)
    cas = SimpleNamespace(intermediates=[FIRST])
    target = Target(Selector(keep_known_before_ms=5), node_id="node-2")
    expected = [Selector(issuer=each, keep_known_before_ms=5) for each in (STOLEN, OTHER, FIRST.key_hash)]
    assert resolve(world.state, cas, target) == Resolution(expected, True)
    world.do(c.RemoveMember(request(), "node-2"))
    assert resolve(world.state, cas, target).selectors == expected
    with pytest.raises(InvalidField, match="knows no intermediate CA"):
        resolve(world.state, cas, Target(Selector(), node_id="node-9"))


def test_the_file_of_a_later_init_or_of_an_earlier_ca_is_a_risk(world):
    root = Authority.generate("example CA")
    earlier, present, later = (sign(root, "node-2") for _ in range(3))
    give_ca(world, "node-2", earlier.key_hash)
    give_ca(world, "node-2", present.key_hash)
    cas = KnownCas((Certificate(root.certificate.public_bytes(Encoding.DER)),))

    def list_risks(ca):
        return resolve(world.state, cas, Target(Selector(issuer=ca.key_hash), certificates=[ca])).risks

    assert list_risks(present) == []
    assert "no member is known to have held that CA (--issuer nodes/node-2" in list_risks(later)[0]
    assert "node-2 now has another CA" in list_risks(earlier)[0]
    revoke(world, issuer=present.key_hash)
    assert list_risks(earlier) == []


@pytest.mark.parametrize(("is_held", "has_renewed"), [(True, False), (False, True), (False, False)])
def test_revoking_the_renewals_of_a_node_is_a_risk(world, is_held, has_renewed):
    report(world, certificate("own", "spiffe://example/node/node-1", OTHER), is_own=True)
    give_ca(world, "node-2", STOLEN if is_held else "3" * 64)
    report(world, certificate("shop", "shop"), Source.RENEWED if has_renewed else Source.FIRST_USE)

    def locks_out(**fields):
        resolution = Resolution([Selector(issuer=STOLEN, **fields)], True)
        return any(
            "locks out" in each for each in assess(world.state, resolution, None, (), lambda *_: False).risks
        )

    assert locks_out() == (is_held or has_renewed)
    assert not locks_out(keep_known_before_ms=world.time_ms + 1)


@pytest.mark.parametrize("returns", [False, True])
def test_a_ca_that_the_ledger_never_listed_ends_after_the_removal(world, returns):
    named = [FIRST]
    assert list(select_missed(world.state, named)) == []
    assert list_valid_cas(world.state, named) == []
    world.do(c.RemoveMember(request(), "node-2"))
    if returns:
        world.do(c.AddMember(request(), "node-2", "a:1", "a:2", "node-2"))
        named.append(Intermediate(OTHER, "node-2", world.time_ms + 1, 2**47))
    [(node_id, selector)] = select_missed(world.state, named)
    assert (node_id, selector.issuer) == ("node-2", FIRST.key_hash)
    assert len(list_valid_cas(world.state, named)) == 1
    world.do(c.RevokeCertificates(request(), selector))
    assert list(select_missed(world.state, named)) == []
    assert list_valid_cas(world.state, named) == []


def test_the_ca_of_a_node_that_never_was_a_member_is_only_reported(world):
    named = [FIRST._replace(node="drill-1"), Intermediate(OTHER, "drill-2", 1, world.time_ms)]
    assert list(select_missed(world.state, named)) == []
    [finding] = list_valid_cas(world.state, named)
    assert f"--issuer {FIRST.key_hash} --keep-known" in finding
