"""Runs a table of conformance cases against a KME, one after another, and reports each.

A case sends requests as one or more parties and raises DeviationError at the first violation of its clause. Where
a standard leaves something open or only recommends it, a KME that does otherwise "differs" and still conforms. A
case is "not run" if the caller has no certificate for one of its parties, and "unknown" if the KME gives no
response; neither counts as conforming. Every case draws its own keys, so cases do not depend on each other.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Literal

import msgspec

from qkms_qkd.errors import LinkError
from qkms_qkd.etsi014.client import strip_api_path
from qkms_qkd.http.client import KmeHttpClient
from qkms_qkd.http.responses import HttpResponse
from qkms_qkd.http.tls import TlsFiles

Outcome = Literal["conforms", "deviates", "unknown", "not run", "differs"]
_NO_RESPONSE = frozenset({"KME_UNREACHABLE", "KME_UNAUTHORIZED"})


class DeviationError(Exception):
    """The KME violates the clause; the message says what it did, without key bytes."""


class RecommendationError(DeviationError):
    """The KME does not follow a recommendation of the standard, which is allowed."""


class NotRunError(Exception):
    """The case cannot be judged here; the message says why."""


@dataclass(frozen=True, slots=True)
class Party:
    """An SAE, the KME it asks, and its certificate; `id` is its SAE id or SKIP system id.

    `kme_identity`, `old_ciphers`: see `http.client.KmeHttpClient`.
    """

    id: str
    url: str
    tls: TlsFiles
    kme_identity: str | None = None
    old_ciphers: bool = False


@dataclass(frozen=True, slots=True)
class Case:
    """One clause: the requirement on the KME, or the usual behaviour if `advisory`, and its check."""

    clause: str
    requirement: str
    check: Callable[[Harness], Awaitable[None]]
    advisory: bool = False


@dataclass(frozen=True, slots=True)
class Verdict:
    """How one case ended; `reason` is empty when it conforms."""

    clause: str
    requirement: str
    outcome: Outcome
    reason: str = ""


@dataclass
class Harness:
    """The parties of a run: `local` draws, `peer` (at the other KME) collects, `bystander` is an SAE of the peer's
    KME that no draw names. Raises TlsFilesError on a party's first request."""

    local: Party
    peer_id: str
    peer: Party | None = None
    bystander: Party | None = None
    timeout_s: float = 5.0
    _clients: dict[str, KmeHttpClient] = field(default_factory=dict)

    async def as_local(
        self, method: str, path: str, query: Mapping[str, str] | None = None, body: object = None
    ) -> HttpResponse:
        """The response to a request of `local`; a body is sent as JSON."""
        return await self._request(self.local, method, path, query, body)

    async def as_peer(
        self, method: str, path: str, query: Mapping[str, str] | None = None, body: object = None
    ) -> HttpResponse:
        """The response to a request of `peer`. Raises NotRunError without its certificate."""
        return await self._request(self.require_peer(), method, path, query, body)

    def require_peer(self) -> Party:
        """Returns `peer`. Raises NotRunError without its certificate."""
        return _require(self.peer, "--peer-url and the peer's certificate")

    async def as_bystander(
        self, method: str, path: str, query: Mapping[str, str] | None = None, body: object = None
    ) -> HttpResponse:
        """The response to a request of `bystander`. Raises NotRunError without its certificate."""
        return await self._request(
            _require(self.bystander, "a bystander's certificate"), method, path, query, body
        )

    async def close(self) -> None:
        """Closes every connection."""
        for client in self._clients.values():
            await client.close()

    async def _request(
        self, party: Party, method: str, path: str, query: Mapping[str, str] | None = None, body: object = None
    ) -> HttpResponse:
        client = self._clients.get(party.id)
        if client is None:
            client = KmeHttpClient(
                party.url,
                strip_api_path(party.url),
                party.tls,
                self.timeout_s,
                party.kme_identity,
                old_ciphers=party.old_ciphers,
            )
            self._clients[party.id] = client
        content = None if body is None else msgspec.json.encode(body)
        return await client.request(method, path, query=query, body=content)


def _require(party: Party | None, what: str) -> Party:
    if party is None:
        raise NotRunError(f"needs {what}")
    return party


async def run(cases: Sequence[Case], harness: Harness) -> list[Verdict]:
    """The verdict of every case, in order. Raises TlsFilesError."""
    return [await _run_case(case, harness) for case in cases]


async def _run_case(case: Case, harness: Harness) -> Verdict:
    outcome: Outcome = "conforms"
    reason = ""
    try:
        await case.check(harness)
    except NotRunError as error:
        outcome = "not run"
        reason = str(error)
    except DeviationError as error:
        may = case.advisory or isinstance(error, RecommendationError)
        outcome = "differs" if may else "deviates"
        reason = str(error)
    except LinkError as error:
        outcome = "unknown" if error.code in _NO_RESPONSE else "deviates"
        reason = str(error.message)  # a `Text` cannot be encoded as JSON
    return Verdict(case.clause, case.requirement, outcome, reason)
