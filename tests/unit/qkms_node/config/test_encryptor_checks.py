"""A pattern in `northbound.sites` is reported exactly if it can match nobody."""

from itertools import product
from pathlib import Path
from types import SimpleNamespace

import pytest

from qkms_node.config.encryptor_checks import find_idle_patterns
from qkms_node.config.qkd import ListenerSection, NorthboundSection
from qkms_node.ledger.access.patterns import matches, patterns_overlap

VENDORS = {"etsi014": ListenerSection(listen="127.0.0.1:1", client_ca=Path("vendor.pem"))}


@pytest.mark.parametrize(
    ("pattern", "settings", "problem"),
    [
        ("sae:west-*", {}, None),
        ("*-west", {}, None),
        ("west-*", {}, "did you mean sae:west-*?"),
        ("west-*", VENDORS, None),
        ("west-*", {"psk_file": Path("psks")}, None),
        ("spiffe://*", {"sae_identity": "san_uri"}, None),
        ("west-*", VENDORS | {"saes": ("enc-*",)}, "northbound.saes"),
    ],
)
def test_idle_patterns(pattern, settings, problem):
    fields = {"saes": ("*",), "sites": {"west": (pattern,)}, "etsi014": ListenerSection(listen="127.0.0.1:1")}
    section = NorthboundSection(**fields | settings)
    found = dict(find_idle_patterns(SimpleNamespace(northbound=section, tls=SimpleNamespace(trust_domains=()))))
    assert problem in found[pattern] if problem else not found


def test_patterns_overlap_exactly_if_a_value_matches_both():
    def spell(letters, longest):
        return ["".join(each) for length in range(longest + 1) for each in product(letters, repeat=length)]

    matched = {one: {value for value in spell("ab", 6) if matches(one, value)} for one in spell("ab*", 4)}
    for one, other in product(matched, repeat=2):
        assert patterns_overlap(one, other) == bool(matched[one] & matched[other]), (one, other)
