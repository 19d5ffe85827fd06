"""Turns a JSON Web Token into a login, whichever credential the caller then gets. Writes nothing to the ledger.

A login has a serial number like a certificate. Its lineage is a hash of the token, and begins when the token was
issued. So a revocation of the serial number or the principal also refuses further logins with that token.

Only the holder of a correctly signed token learns more than that its issuer is registered.
"""

import asyncio
import secrets
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import compress

from qkms import serials
from qkms_node.access.claims import ClaimRefused, render_principal, require_claims
from qkms_node.access.guard import Guard
from qkms_node.access.jwts import LoginRefused, Token, find_signers, quote, read_token
from qkms_node.audit.trail import Trail, trail
from qkms_node.config.node import Config
from qkms_node.errors import QkmsError, detach
from qkms_node.ledger.access.patterns import any_matches
from qkms_node.ledger.certificates.matching import find_revocation
from qkms_node.ledger.certificates.records import CertificateId
from qkms_node.ledger.issuers.records import IssuerRecord
from qkms_node.service.ledger.freshness import Freshness
from qkms_node.service.ledger.store import LedgerStore
from qkms_node.service.logins.issuer_keys import IssuerKeys, find_origin
from qkms_node.service.restore.gate import RestoreGate

ACTION = "auth.login"
MAX_PENDING = 384
"""Logins in progress at a node; and at most a quarter of `limits.max_concurrent_calls`."""
PER_TURN = 4
"""Logins per turn of the event loop: few, so that a burst delays no other call, but no fewer than arrive."""
RETRY_AFTER_S = 1.0
FETCH_RETRY_AFTER_S = 2.0
MAX_AUDITED = 256
"""Characters of a claim in the audit record."""


@dataclass(frozen=True)
class Login:
    """A verified login. A credential that has its `identity` ends with the issuer, or with a revocation."""

    issuer: IssuerRecord
    identity: CertificateId

    @property
    def principal(self) -> str:
        """The name that the issuer's template gives."""
        return self.identity.principal


class _KeysNeeded(Exception):
    def __init__(self, issuers: list[IssuerRecord]) -> None:
        self.issuers = issuers


class Logins:
    """Verifies tokens, and fills in the audit record of the call."""

    def __init__(
        self,
        config: Config,
        guard: Guard,
        store: LedgerStore,
        freshness: Freshness,
        keys: IssuerKeys,
        now_ms: Callable[[], int],
    ) -> None:
        self._node_id = config.node.id
        self._admins = config.access.admin
        self._gate = RestoreGate(config, store)
        self._guard = guard
        self._store = store
        self._freshness = freshness
        self._keys = keys
        self._now_ms = now_ms
        self._limit = max(1, min(MAX_PENDING, config.limits.max_concurrent_calls // 4))
        self._pending = 0
        self._turn = asyncio.Semaphore(PER_TURN)

    @contextmanager
    def admit(self) -> Iterator[None]:
        """Counts a login while the block runs, and audits why it is refused. Raises RESOURCE_EXHAUSTED."""
        if self._pending >= self._limit:
            message = f"{self._node_id} has reached its limit of {self._limit} concurrent logins; retry"
            raise QkmsError("RESOURCE_EXHAUSTED", message, RETRY_AFTER_S)
        call = trail.get() or Trail()
        # A refused call may run again, so clear what its first run has noted for the audit record.
        call.principal = ""
        call.metadata = None
        self._pending += 1
        try:
            yield
        except QkmsError as error:
            noted: dict[str, str] = dict(call.metadata or {})
            noted.pop("serial", None)
            if "problem" in error.metadata:
                noted["problem"] = error.metadata["problem"]
            call.metadata = noted
            raise
        finally:
            self._pending -= 1

    async def verify(self, text: str, issuer_id: str = "") -> Login:
        """Returns the login for a token; call it within `admit`. Raises QkmsError.

        Without `issuer_id`, exactly one issuer must accept the token.
        """
        try:
            return self._decide(*await self.screen(text, issuer_id), None)
        except _KeysNeeded as needed:
            outcomes = await asyncio.gather(*map(self._keys.refresh, needed.issuers))
            refreshed = {each.issuer_id for each in compress(needed.issuers, outcomes)}
        return self._decide(*await self.screen(text, issuer_id), refreshed)  # the ledger may have changed

    async def screen(self, text: str, issuer_id: str) -> tuple[Token, list[IssuerRecord]]:
        """Checks what needs no keys. Returns the token, and the issuers that may accept it. Raises QkmsError."""
        self._gate.require_open()
        await self._freshness.ensure_bounded()
        async with self._turn:
            await asyncio.sleep(0)
        token = read_token(text, self._now_ms())
        with self._store.view() as state:
            named = filter(None, [state.issuers.get(issuer_id)]) if issuer_id else state.issuers.values()
            issuers = [each for each in named if each.settings.url == token.url]
        if not issuers:
            raise LoginRefused(
                "issuer",
                f"its issuer {quote(token.url)} is not registered{' under that id' if issuer_id else ''}; "
                "an operator can compare it with `qkms issuer list`",
            )
        return token, sorted(issuers, key=lambda each: each.issuer_id)

    def _decide(self, token: Token, issuers: list[IssuerRecord], refreshed: set[str] | None) -> Login:
        """Returns the login for a token, if exactly one of the issuers accepts it.

        `refreshed` has the ids of the issuers whose keys are current, or is None if no refresh has been tried. In
        that case, the method raises _KeysNeeded if newer keys might change the result.
        """
        signed, unsure = self._check_signature(token, issuers)
        outcomes = {each.issuer_id: _name_principal(each, token) for each in signed}
        accepting = [each for each in signed if isinstance(outcomes[each.issuer_id], str)]
        if accepting:  # Kubernetes clusters often share a `url`, and one must not depend on the keys of another
            unsure = [each for each in unsure if find_origin(each) == find_origin(accepting[0])]
        if signed:
            unsure = [each for each in unsure if isinstance(_name_principal(each, token), str)]
        if unsure and refreshed is None:
            raise _KeysNeeded(unsure)
        if any(self._keys.get(each) is None or each.issuer_id not in (refreshed or ()) for each in unsure):
            raise QkmsError(
                "ISSUER_UNAVAILABLE",
                f"{self._node_id} lacks the key of the token, and cannot fetch its issuer's keys now; retry. "
                "If this lasts, an operator can see why with `qkms status`",
                FETCH_RETRY_AFTER_S,
            )
        if not signed:
            raise self._refuse_signature(token, issuers)
        call = trail.get() or Trail()
        call.metadata = _select_audited(token)
        if len(accepting) > 1:
            ids = ", ".join(each.issuer_id for each in accepting[:8])
            raise LoginRefused("ambiguous", f"several issuers accept it ({ids}); name one by its id")
        # Of several refusals, one about claims is closer to the mark than one about the audience.
        issuer = min(accepting or signed, key=lambda each: _is_other_audience(outcomes[each.issuer_id]))
        call.resource = f"issuers/{issuer.issuer_id}"
        if not isinstance(principal := outcomes[issuer.issuer_id], str):
            raise principal
        call.principal = principal
        login = Login(issuer, _identify(token, issuer, principal))
        self._authorize(login, token)
        call.metadata = {**call.metadata, "serial": login.identity.serial}
        return login

    def _check_signature(
        self, token: Token, issuers: list[IssuerRecord]
    ) -> tuple[list[IssuerRecord], list[IssuerRecord]]:
        """The issuers whose keys verify the token, and those whose next keys might."""
        key_sets = [self._keys.get(each) for each in issuers]
        signers = find_signers(token, filter(None, key_sets))
        signed = []
        unsure = []
        for issuer, keys in zip(issuers, key_sets, strict=True):
            if keys in signers:
                signed.append(issuer)
            elif not issuer.settings.jwks and (keys is None or not keys.names(token)):
                unsure.append(issuer)
        return signed, unsure

    def _refuse_signature(self, token: Token, issuers: list[IssuerRecord]) -> LoginRefused:
        if any(keys.names(token) for keys in filter(None, map(self._keys.get, issuers))):
            return LoginRefused(
                "signature", "its signature is wrong, or its algorithm is not that of its key; get a new token"
            )
        named = f" (kid {quote(token.key_id)})" if token.key_id is not None else ""
        return LoginRefused(
            "key",
            f"no key of its issuer verifies its signature{named}; get a new token, or have an operator check "
            "the issuer's keys",
        )

    def _authorize(self, login: Login, token: Token) -> None:
        principal = login.principal
        if any_matches(self._admins, principal):
            raise QkmsError(
                "PERMISSION_DENIED",
                f"{principal} matches access.admin, and a login never names an administrator; an operator must "
                "change that pattern, or the issuer's principal",
                principal=principal,
                action=ACTION,
            )
        with self._store.view() as state:
            revocation = find_revocation(state, login.identity)
        if revocation is not None:
            remedy = "get a new token" if token.issued_ms or revocation.selector.serial else "get a token with iat"
            raise LoginRefused("revoked", f"an operator has revoked the logins of {principal} with it; {remedy}")
        self._guard.require(principal, ACTION)


def _name_principal(issuer: IssuerRecord, token: Token) -> str | LoginRefused:
    """The principal that an issuer gives the token, or why it gives none."""
    try:
        token.require_audience(issuer.settings.audience)
        require_claims(issuer.settings.claims, token.claims)
        return render_principal(issuer.settings.principal, token.claims)
    except ClaimRefused as refusal:
        return LoginRefused("claims", f"{refusal}; an operator can compare it with `qkms issuer list`")
    except LoginRefused as refusal:
        return detach(refusal)


def _is_other_audience(outcome: str | LoginRefused) -> bool:
    return isinstance(outcome, LoginRefused) and outcome.problem == "audience"


def _identify(token: Token, issuer: IssuerRecord, principal: str) -> CertificateId:
    lineage = token.digest()[: serials.LINEAGE_BYTES]
    nonce = secrets.token_bytes(serials.NONCE_BYTES)
    serial = serials.format_serial(serials.build_serial(lineage, token.issued_ms, nonce))
    return CertificateId(
        "", serial, principal, token.issued_ms, (), f"issuers/{issuer.issuer_id}", issuer.generation
    )


def _select_audited(token: Token) -> dict[str, str]:
    values = {name: token.claims.get(name) for name in ("sub", "jti")}
    return {
        name: value[:MAX_AUDITED].encode("unicode_escape").decode()[:MAX_AUDITED]
        for name, value in values.items()
        if isinstance(value, str)
    }
