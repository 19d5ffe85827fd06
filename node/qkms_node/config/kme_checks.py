"""Finds KME settings that load, but cannot work or have no effect. Each message begins with its field."""

import re
from collections.abc import Iterator
from urllib.parse import urlsplit

from qkms.fs.redaction import redact
from qkms.sentences import Text, add_setting
from qkms_node.config.node import Config

_URI_PATH = re.compile(r"[A-Za-z0-9._~%!$&'()*+,;=:@/-]+")  # RFC 3986
_MAX_CERTIFICATE_NAME = 50  # of `qkms cert issue`


def derive_kme_id(node_id: str, number: int = 1) -> str:
    """Returns the default id of a node's KME: kme-1 for node-1, kme-paris for paris, then kme-paris-2."""
    suffix = f"-{number}" if number > 1 else ""
    return f"kme-{node_id.removeprefix('node-')}"[: _MAX_CERTIFICATE_NAME - len(suffix)] + suffix


def is_kme_url(url: str) -> bool:
    """Whether `url` is an HTTPS URL with a host, and with a valid port if it has one."""
    try:
        parts = urlsplit(url)
        return bool(re.fullmatch(r"https://\S+", url) and parts.hostname) and parts.port != 0
    except ValueError:
        return False


def find_kme_errors(config: Config) -> Iterator[str]:
    """Yields each setting with which no connection to a KME can succeed."""
    qkd = config.qkd
    if qkd is None or config.root.policy == "pqc_only":
        return
    for i, kme in enumerate(qkd.kmes or qkd.sources):
        if kme.kme_url is None:
            continue
        section = f"qkd.kmes[{i}]" if qkd.kmes else "qkd"
        if not is_kme_url(kme.kme_url):
            yield f"{section}.kme_url: {redact(kme.kme_url)!r} is not https://HOST[:PORT]"
        if not (kme.ca or kme.kme_identity or _URI_PATH.fullmatch(kme.kme_id)):
            yield (
                f"{section}.kme_id: no certificate can match {kme.kme_id!r}; set it to the NAME in the KME's URI "
                f"spiffe://{config.tls.trust_domain}/kme/NAME, or set ca for a vendor's KME "
                "(docs/qkd/attach-kme.md)"
            )


def find_kme_warnings(config: Config) -> Iterator[str]:
    """Yields a warning if [qkd] and the root policy disagree."""
    policy = config.root.policy
    if config.qkd is not None and policy == "pqc_only":
        step = "to use it, set require_qkd or prefer_qkd on every node, and restart them"
        yield add_setting("root.policy", Text("pqc_only ignores the KME in [qkd]", step))
    if config.qkd is None and policy != "pqc_only" and not (config.me.witness or config.me.site):
        step = "add a [qkd] section (docs/qkd/attach-kme.md), or set pqc_only"
        yield add_setting("root.policy", Text(f"{policy} needs a KME", step))
