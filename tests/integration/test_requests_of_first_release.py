"""What a node of release 0.1.0 served is served today with the same result, unless its result was wrong.

Set QKMS_ALL_KMIP_VERSIONS=1 to send every KMIP request in all seven versions instead of two.
"""

import os
import re
import tomllib
from contextlib import ExitStack, closing

import pytest

from qkms_dev.cluster.frontends import write_endpoints_file
from real_clusters import released
from release_comparison import http, kmip

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

NEW = "(Create|Register|Rekey) attribute"
KMIP_CORRECTIONS = {
    "attribute State=2$": "activates the object",
    "^Rekey (attribute Activation Date=1|field Offset)": "activates the successor",
    f"^{NEW} (Deactivation Date=1|Sensitive=1|Extractable=0)": "restricts the object",
    r"attribute (State=3|(Destroy|Compromise|Compromise Occurrence|Archive) Date=1|Revocation Reason)": (
        "an object that is out of use became a usable one"
    ),
    "attribute (Always Sensitive|Never Extractable|Quantum Safe|Protection Level)=1|Protection Period": (
        "a requirement that the object does not meet"
    ),
    "Protection Storage Mask=2": "asks for hardware",
    "Extractible": "a misspelt restriction",
    "^Locate attribute (Short )?Unique Identifier|^Locate attribute (Initial|Last Change|Destroy) Date": (
        "compared with the object's own value"
    ),
    "^Locate attribute (Key Value Present|Quantum Safe|Protection Storage|Digest|Cryptographic Domain|Digital|"
    "Certificate|PKCS12|X 509)": "the object has no such value to find it by",
    "^Locate field (Maximum Items=0|Offset Items=1|Object Group Member=2|0x540001)": "narrows the search",
    "^Revoke .*Code=3": "CA Compromise compromises the object",
    r"Correlation Value=b'1'|Init Indicator=1": "a part of a stream was taken for a whole message",
    "^Register block (Cryptographic Length=128|Key Wrapping Data.Wrapping)": "the material is not what it seems",
    "parameter (Cryptographic Algorithm=2|IV Length=128|Tag Length=12$|Counter Length=64|Initial Counter.*=7)": (
        "asks for another ciphertext"
    ),
    "Maximum Response Size=8$|Batch Count=2|Credential Type=6|Criticality Indicator=1": "forbids this response",
    "Asynchronous Indicator=1 ENUMERATION": "forbids a synchronous response",
    "^(?!Query|Discover).* Salt=": "a field of KMIP that is out of place may be meant to have an effect",
}
"""Why a case has another result today, by a pattern of its name."""
HTTP_CORRECTIONS = {
    r"^vault .*input='\(absent": "a misspelt field gave a constant result",
    "padding_scheme='pkcs1v15'|signature_context='A|nonce='A|managed_key_name='a'": "was not done",
    "encrypt/NEW padding_scheme='oaep'": "created an AES key for a caller that expects RSA",
    "^vault export.* format='hex'": "was base64",
    r"^xks .* (kmsOperation|kmsRequestId|awsPrincipalArn|kmsKeyArn)=(None|'\(absent)": (
        "the specification requires these, and AWS always sends them"
    ),
    "^etsi014 .* key_size=1$": "selects the size",
}


@pytest.fixture(scope="module")
def both(make_world):
    """The endpoints of the released node and of today's, each a cluster of its own."""
    python = released.install("a0bb15a")

    def use_release(cluster):
        for process in cluster.nodes.values():
            process.command = released.command_of(python, process)

    with ExitStack() as stack:
        endpoints = []
        for options in ({"prepared": use_release}, {}):
            world = stack.enter_context(make_world(nodes=1, **options))
            world.observer.wait_root(1)
            cluster = world.cluster
            path = write_endpoints_file(cluster.layout, cluster.network, cluster.authority, world.operator)
            endpoints.append(tomllib.loads(path.read_text()))
        yield endpoints


def compare(cases, make_peer, both, corrections):
    unexplained = []
    used = set()
    served = 0
    with closing(make_peer(both[0])) as old, closing(make_peer(both[1])) as new:
        for case in cases:
            if not (before := case.run(old))[0]:
                continue
            served += 1
            if (after := case.run(new)) != before:
                patterns = {pattern for pattern in corrections if re.search(pattern, case.name)}
                used |= patterns
                if not patterns:
                    unexplained.append(f"{case.name} {case.version}: {before} became {after}")
    assert not unexplained, "\n".join(unexplained)
    assert used == corrections.keys(), "a listed difference is gone"
    assert served > 0.6 * len(cases), "the released node must serve most cases, or they compare nothing"


@pytest.mark.timeout(1800)
def test_kmip(both):
    cases = list(kmip.list_cases(in_all_versions=bool(os.environ.get("QKMS_ALL_KMIP_VERSIONS"))))
    compare(cases, kmip.Peer, both, KMIP_CORRECTIONS)


def test_vault_xks_and_encryptors(both):
    compare(list(http.list_cases()), http.Peer, both, HTTP_CORRECTIONS)
