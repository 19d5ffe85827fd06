"""Random commands on issuers and the tokens of their logins, against a model."""

from hypothesis import strategies as st
from hypothesis.stateful import invariant, rule

from ledgers.ledger_machine import LedgerMachine
from ledgers.ledger_world import HOUR_MS, request
from qkms_node.ledger import commands as c
from qkms_node.ledger.certificates.records import CertificateId
from qkms_node.ledger.issuers.records import IssuerSettings

POD = "spiffe://qkms.dev/service/pod"
names = st.sampled_from(("x", "x", "xy"))
etags = st.sampled_from(("any", "any", "right", "wrong"))
sources = st.sampled_from(({}, {"jwks": "keys"}, {"jwks_url": "https://b"}, {"jwks": "", "jwks_url": ""}))


def settings(**given):
    return IssuerSettings(
        **{"url": "https://a", "audience": "qkms", "claims": {"sub": ("*",)}, "principal": POD, "ttl_ms": HOUR_MS}
        | given
    )


def token_of(issuer_id, token_id):
    certificate = CertificateId("f", "01", POD, 0, ("ca",), f"issuers/{issuer_id}")
    return c.CreateToken(request(principal=POD), token_id, POD, HOUR_MS, certificate=certificate)


class IssuersInAnyOrder(LedgerMachine):
    COMMANDS = frozenset({c.CreateIssuer, c.UpdateIssuer, c.DeleteIssuer, c.CreateToken})

    def __init__(self):
        super().__init__()
        self.issuers = {}
        self.tokens = {}

    def expect(self, name, kind):
        if name not in self.issuers:
            return 0, "ISSUER_NOT_FOUND"
        actual = self.issuers[name]["revision"]
        return {"any": 0, "right": actual, "wrong": actual + 1}[kind], "ETAG_MISMATCH" if kind == "wrong" else ""

    def end_logins(self, name):
        self.tokens = {token: issuer for token, issuer in self.tokens.items() if issuer != name}

    @rule(name=names, url=st.sampled_from(("https://a", "joe")), source=sources)
    def create(self, name, url, source):
        keys = "".join(source.values())
        refusal = (
            "ISSUER_EXISTS" if name in self.issuers else "INVALID_FIELD" if (url, keys) == ("joe", "") else ""
        )
        done = self.do(c.CreateIssuer(request(), name, settings(url=url, **source)), refusal)
        if not refusal:
            self.issuers[name] = {"url": url, "keys": keys, "generation": done.revision, "revision": done.revision}

    @rule(name=names, kind=etags, source=sources, revoke=st.booleans())
    def update(self, name, kind, source, revoke):
        expected, refusal = self.expect(name, kind)
        if not refusal:
            model = self.issuers[name]
            keys = "".join(source.values()) if source else model["keys"]
            refusal = "INVALID_FIELD" if (model["url"], keys) == ("joe", "") else ""
        done = self.do(c.UpdateIssuer(request(), name, expected, c.IssuerChanges(**source), revoke), refusal)
        if not refusal:
            model |= {"keys": keys, "revision": done.revision}
            if revoke:
                model["generation"] = done.revision
                self.end_logins(name)

    @rule(name=names, kind=etags)
    def delete(self, name, kind):
        expected, refusal = self.expect(name, kind)
        self.do(c.DeleteIssuer(request(), name, expected), refusal)
        if not refusal:
            del self.issuers[name]
            self.end_logins(name)

    @rule(name=names)
    def log_in(self, name):
        if name in self.issuers:
            token_id = f"{self.world.state.revision:032x}"
            self.do(token_of(name, token_id))
            self.tokens[token_id] = name

    @invariant()
    def the_tables_are_what_the_model_says(self):
        state = self.world.state
        assert set(state.tokens) == set(self.tokens)
        assert self.issuers == {
            name: {
                "url": each.settings.url,
                "keys": each.settings.jwks + each.settings.jwks_url,
                "generation": each.generation,
                "revision": each.revision,
            }
            for name, each in state.issuers.items()
        }
