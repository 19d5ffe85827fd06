"""A ledger with sites, and short forms of the commands on it."""

from ledgers.ledger_world import LedgerWorld, request
from qkms_node.keys.grade import Grade
from qkms_node.ledger import commands as c
from qkms_node.ledger.members.cluster_version import SITES
from qkms_node.ledger.members.records import MemberRecord, MemberRole
from qkms_node.ledger.roots.records import EnvelopeRecord, LinkEnds
from qkms_node.ledger.sites.records import AttachmentRecord, DeclarationRecord, LinkRecord, RootPolicy
from qkms_node.ledger.sites.topology import get_declaration, read_topology


def found(*nodes, witnesses=(), version=SITES):
    """A cluster whose members have registered, except the witnesses."""
    world = LedgerWorld()
    members = (MemberRecord(n, f"{n}:1", f"{n}:2", n, MemberRole.VOTER) for n in (*nodes, *witnesses))
    world.do(c.BootstrapMembers(tuple(members)))
    world.do(c.RaiseVersion(version))
    if witnesses:
        assert world.do(c.BootstrapTopology(DeclarationRecord(witnesses=tuple(witnesses)))).changed
    for node in nodes:
        world.do(c.RegisterNode(node, b"m", b"x"))
    return world


def attach(node, *identities, kmes=(), links=None, policy=RootPolicy.PREFER_QKD):
    return c.ReportAttachment(AttachmentRecord(node, policy, tuple(kmes), {"address": identities}, links or {}))


def link(one, other, *relays):
    return LinkRecord((one, other), (f"kme-{one}", f"kme-{other}"), relays)


def declare(world, sites, **fields):
    revision = get_declaration(world.state).revision
    sites = {site: tuple(nodes.split()) for site, nodes in sites.items()}
    return c.DeclareTopology(request(), DeclarationRecord(sites, revision=revision, **fields))


def envelope(sender, receiver, key_id, ends=("near", "far")):
    return EnvelopeRecord(receiver, sender, key_id, b"ct", b"x", key_id.encode(), ends=LinkEnds(*ends))


def stage(world, seeder, *receivers, grade=Grade.QKD_PQC, **options):
    state = world.state
    epoch = state.last_epoch + 1
    shares = {n: envelope(seeder, n, "" if grade is Grade.PQC else f"{epoch}-{n}", **options) for n in receivers}
    ids = tuple(sorted(share.qkd_key_id for share in shares.values() if share.qkd_key_id))
    voters = read_topology(state).custodians
    return c.StageRoot(epoch, state.active_epoch, grade, seeder, b"commitment-%d" % epoch, ids, voters, shares)
