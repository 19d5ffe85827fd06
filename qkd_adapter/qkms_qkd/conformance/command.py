"""`qkms-kme conformance`: runs a table of cases against any KME and prints the report, as text or JSON."""

import asyncio
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, get_args

import click
import msgspec

from qkms.cli.exits import FAILED
from qkms.cli.parameters import DiskPath, Duration, Name
from qkms.cli.program import ServerCommand
from qkms_qkd.cli import fail
from qkms_qkd.conformance.etsi014_table import ETSI014_CASES
from qkms_qkd.conformance.needs import judge_needs, list_needs
from qkms_qkd.conformance.runner import Case, Harness, Outcome, Party, Verdict, run
from qkms_qkd.conformance.skip_table import SKIP_CASES
from qkms_qkd.http.identity import normal_identity
from qkms_qkd.http.tls import TlsFiles, TlsFilesError

TABLES: dict[str, Sequence[Case]] = {"skip": SKIP_CASES, "etsi014": ETSI014_CASES}
_IDENTITY_FORMS = "dns:NAME, ip:ADDRESS, cn:NAME, a URI, or sha256:FINGERPRINT"
_CONCLUSIONS = {
    True: "A cluster will work with these KMEs.",
    False: "A cluster will NOT work with these KMEs: it needs keys of 256 bits in both directions.",
    None: "It is unknown whether a cluster will work, because not both directions could be tested.",
}
_Decorator = Callable[[Callable[..., Any]], Callable[..., Any]]


def _pem_option(name: str, content: str, *, required: bool = False) -> _Decorator:
    return click.option(name, type=DiskPath(), metavar="FILE", required=required, help=f"PEM file of {content}.")


def _identity_option(name: str, kme: str) -> _Decorator:
    text = f"Name in the certificate of {kme}, if not the host of its URL: {_IDENTITY_FORMS}."
    return click.option(name, type=normal_identity, metavar="NAME", help=text)


@click.command("conformance", cls=ServerCommand, short_help="Test whether a KME conforms to its protocol.")
@click.argument("url")
@click.option("--protocol", required=True, type=Name(sorted(TABLES)), help="Protocol to test.")
@_pem_option("--ca", "the CA of the KMEs", required=True)
@click.option("--local", required=True, metavar="ID", help="SAE ID (SKIP: system ID) of --certificate.")
@click.option("--peer", required=True, metavar="ID", help="SAE ID (SKIP: system ID) at the other end.")
@click.option("--peer-url", metavar="URL", help="The KME at the other end.")
@_pem_option("--certificate", "the master SAE's certificate", required=True)
@_pem_option("--private-key", "the master SAE's private key", required=True)
@_pem_option("--peer-certificate", "the peer's certificate")
@_pem_option("--peer-private-key", "the peer's private key")
@_pem_option("--bystander-certificate", "a third SAE's certificate")
@_pem_option("--bystander-private-key", "a third SAE's private key")
@_identity_option("--kme-identity", "the KME")
@_identity_option("--peer-kme-identity", "the peer's KME")
@click.option("--old-ciphers", is_flag=True, help="Also allow legacy cipher suites, with TLS 1.2.")
@click.option("--timeout", type=Duration(), default="5s", show_default=True, help="Time limit of each request.")
@click.option("--json", "as_json", is_flag=True, help="Print the report as one JSON object.")
def conformance_command(
    *,
    url: str,
    protocol: str,
    ca: Path,
    local: str,
    peer: str,
    peer_url: str | None,
    certificate: Path,
    private_key: Path,
    peer_certificate: Path | None,
    peer_private_key: Path | None,
    bystander_certificate: Path | None,
    bystander_private_key: Path | None,
    kme_identity: str | None,
    peer_kme_identity: str | None,
    old_ciphers: bool,
    timeout: float,
    as_json: bool,
) -> None:
    """Test whether the KME at URL (https://host:port) conforms to its protocol, and whether qkms will work.

    qkms needs keys in both directions. To test that, give --peer-url, --peer-certificate and --peer-private-key.
    The test draws and discards a few dozen keys of the link.

    Exit status: 0 when nothing deviates, 1 when a case deviates or gets no response, 2 for an invalid option.
    Only the protocol's cases count for it. To learn whether qkms will work, a script reads qkms_works from --json.
    """
    for address in (url, peer_url or url):
        if not address.startswith("https://"):
            fail(f"{address}: must begin with https://")

    def remote_party(sae: str, chain: Path | None, key: Path | None) -> Party | None:
        if peer_url is None or chain is None or key is None:
            return None
        return Party(sae, peer_url, TlsFiles(ca, chain, key), peer_kme_identity, old_ciphers)

    harness = Harness(
        Party(local, url, TlsFiles(ca, certificate, private_key), kme_identity, old_ciphers),
        peer,
        remote_party(peer, peer_certificate, peer_private_key),
        remote_party("bystander", bystander_certificate, bystander_private_key),
        timeout,
    )
    try:
        needs = asyncio.run(run(list_needs(protocol), harness))  # first, while a small store still has keys
        verdicts = asyncio.run(_run(TABLES[protocol], harness))
    except TlsFilesError as error:
        fail(error)
    counts = Counter(verdict.outcome for verdict in verdicts)
    print((_format_json if as_json else _format_text)(url, protocol, verdicts, counts, needs))
    if counts["deviates"] or counts["unknown"]:
        raise click.exceptions.Exit(FAILED)


async def _run(cases: Sequence[Case], harness: Harness) -> list[Verdict]:
    try:
        return await run(cases, harness)
    finally:
        await harness.close()


def _format_json(
    url: str, protocol: str, verdicts: list[Verdict], counts: Counter[Outcome], needs: list[Verdict]
) -> str:
    report = {
        "url": url,
        "protocol": protocol,
        "counts": {outcome: counts[outcome] for outcome in get_args(Outcome)},
        "cases": verdicts,
        "needs": needs,
        "qkms_works": judge_needs(needs),
    }
    return msgspec.json.format(msgspec.json.encode(report), indent=2).decode()


def _format_text(
    url: str, protocol: str, verdicts: list[Verdict], counts: Counter[Outcome], needs: list[Verdict]
) -> str:
    total = ", ".join(f"{counts[outcome]} {outcome}" for outcome in get_args(Outcome))
    conclusion = _CONCLUSIONS[judge_needs(needs)]
    if judge_needs(needs) and any(each.outcome == "differs" for each in needs):
        conclusion += " First see to each of its needs above that differs."
    return "\n".join(
        [*_format_cases(verdicts), "", *_format_cases(needs), "", conclusion, f"{protocol} at {url}: {total}"]
    )


def _format_cases(verdicts: list[Verdict]) -> list[str]:
    return [
        f"{verdict.outcome:9} {verdict.clause:15} {verdict.requirement}"
        + (f"\n{'':26}{verdict.reason}" if verdict.reason else "")
        for verdict in verdicts
    ]
