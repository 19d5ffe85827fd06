"""Faults that break the rule for roots between sites, for the cluster simulation to find. Pure.

Where a second check would hide a fault, a further edit removes that check too.
"""

from dataclasses import dataclass

from qkms_chaos.planted.bugs import NODE, Edit

REDISTRIBUTION = f"{NODE}/service/root_epochs/redistribution.py"
COLLECTOR = f"{NODE}/service/encryptors/collector.py"
PATH = f"{NODE}/ledger/roots/path.py"


@dataclass(frozen=True)
class SiteFault:
    """`edits` plant the fault."""

    breaks: str
    edits: tuple[Edit, ...]


SITE_FAULTS: dict[str, SiteFault] = {
    "direct-envelope-across-sites": SiteFault(
        "a holder sends a root to another site without a QKD key",
        (
            Edit(REDISTRIBUTION, " and routes.share_site(self._node_id, peer):", ":"),
            Edit(REDISTRIBUTION, "execute(RecordDirectHop(", "submit(RecordDirectHop("),
        ),
    ),
    "direct-envelope-in-the-log": SiteFault(
        "an envelope for a node of the same site is also proposed; the ledger refuses it, but logs it",
        (
            Edit(
                REDISTRIBUTION,
                "self._notes.send(node.node_id, envelope)\n",
                "self._notes.send(node.node_id, envelope)\n"
                "        await self._proposer.submit(ReplaceEnvelope(root.epoch, made))\n",
            ),
        ),
    ),
    "collect-only-on-request": SiteFault(
        "a node takes the QKD key of a fresh key from its KME only when the slave asks it",
        (
            Edit(
                COLLECTOR,
                "        pauses_s = iter(FIRST_RETRIES_S)\n",
                "        pauses_s = iter(FIRST_RETRIES_S)\n        await holding.asked.wait()\n",
            ),
            Edit(
                COLLECTOR,
                "_Holding(record, asyncio.Event())\n",
                "_Holding(record, asyncio.Event())\n            holding.asked = asyncio.Event()\n",
            ),
            Edit(
                COLLECTOR,
                "        with suppress(TimeoutError):\n",
                "        holding.asked.set()\n        with suppress(TimeoutError):\n",
            ),
        ),
    ),
    "active-in-one-site": SiteFault(
        "a root becomes active while only one site holds it",
        (
            Edit(PATH, "< needed:", "< 0:"),
            Edit(f"{NODE}/service/root_epochs/seeder.py", "topology.count_sites(running) < 2", "False"),
        ),
    ),
    "one-kme-counts-as-a-link": SiteFault(
        "a key that one KME gives to two of its nodes counts as a QKD key",
        (
            Edit(f"{NODE}/ledger/sites/topology.py", "_find_site(node, site_of, attachments) or ", ""),
            Edit(f"{NODE}/service/qkd/link_policy.py", "self.terms.peer_kmes is None or", "True or"),
            Edit(PATH, "ends.source_kme == ends.target_kme and not declared", "False"),
        ),
    ),
}
