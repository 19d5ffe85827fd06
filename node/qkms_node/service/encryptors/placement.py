"""Knows the site of each encryptor, and reports what keeps `northbound.sites` from having its effect."""

import time
from collections.abc import Iterator, Mapping, Sequence
from itertools import combinations, islice

from qkms.findings import Report
from qkms_node.errors import QkmsError
from qkms_node.ledger.access.patterns import any_matches, matches
from qkms_node.ledger.sites.topology import Topology
from qkms_node.ledger.state import State
from qkms_qkd.serving.supply import RefusedError

REMEMBERED_S = 24 * 3600.0
"""How long the status names an encryptor without a site after its last key."""
MAX_NAMED = 10
MAX_SEARCHED = 1_000


class Placement:
    """Maps SAE ids to sites.

    Args:
        sites: The setting `northbound.sites`.
        idle_patterns: The warning for each of its patterns that seems to match nobody.
    """

    def __init__(self, sites: Mapping[str, tuple[str, ...]], idle_patterns: Mapping[str, str]) -> None:
        self.sites = sites
        self._idle_patterns = dict(idle_patterns)
        self._unplaced: dict[str, dict[str, float]] = {"encryptor-sites": {}, "encryptors-without-site": {}}
        """By the code of the finding, the latest SAEs without a site, and when each last got a key."""

    def find_site(self, sae: str) -> str:
        """Returns the site of an SAE, or an empty string. Raises QkmsError if two sites list it."""
        found = [site for site, patterns in self.sites.items() if any_matches(patterns, sae)]
        if len(found) > 1:
            problem = f"northbound.sites lists SAE {sae} in {' and '.join(found)}; correct its patterns"
            raise QkmsError(RefusedError.code, problem)
        return found[0] if found else ""

    def record_draw(self, parties: Sequence[str]) -> None:
        """Remembers which parties of a draw have no site, for the findings.

        If another party of the same draw has a site, the missing one is probably a mistake, and gets another
        finding.
        """
        unplaced = [sae for sae in parties if self.sites and not self.find_site(sae)]
        latest = self._unplaced["encryptor-sites" if len(unplaced) < len(parties) else "encryptors-without-site"]
        for sae in unplaced:
            latest.pop(sae, None)
            latest[sae] = time.monotonic()
            if len(latest) > MAX_NAMED:
                del latest[next(iter(latest))]

    def list_findings(self, state: State, topology: Topology) -> Iterator[Report]:
        """Reports idle patterns, encryptors without a site, and listed sites that can never get a fresh key."""
        if self._idle_patterns:
            self._forget_used_patterns(state)
        for text in self._idle_patterns.values():
            yield Report("encryptor-sites", text)
        for code, latest in self._unplaced.items():
            if names := sorted(sae for sae, at_s in latest.items() if time.monotonic() - at_s < REMEMBERED_S):
                text = f"keys for {', '.join(names)} were not fresh, because northbound.sites gives them no site"
                yield Report(code, text)
        if not topology.attachments:
            return
        for site in sorted(self.sites.keys() - topology.sites.keys()):
            text = f"northbound.sites lists {site}, but the cluster has only {', '.join(topology.sites)}"
            yield Report("encryptor-sites", f"{text}. The encryptors of an unknown site get no fresh keys")
        for pair in combinations(sorted(self.sites.keys() & topology.sites.keys()), 2):
            if not any(set(link.sites) == set(pair) for link in topology.links):
                text = f"no QKD link joins {' and '.join(pair)} directly, so their encryptors get no fresh keys"
                yield Report("encryptor-sites", text)

    def _forget_used_patterns(self, state: State) -> None:
        """Stops warning about each pattern that matches an SAE with a key in the ledger.

        A pattern may seem to match nobody although another tool has signed certificates with matching names. A key
        in the ledger proves that such an SAE exists.
        """
        records = islice(state.sae_keys.values(), MAX_SEARCHED)
        saes = {sae for record in records for sae in (record.master, *record.slaves)}
        for pattern in list(self._idle_patterns):
            if any(matches(pattern, sae) for sae in saes):
                del self._idle_patterns[pattern]
