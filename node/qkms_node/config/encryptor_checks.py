"""Finds patterns in `northbound.sites` that match no encryptor, whose keys would then silently not be fresh."""

from collections.abc import Iterator

from qkms.sentences import Text, add_setting
from qkms_node.config.node import Config
from qkms_node.ledger.access.patterns import patterns_overlap

_ISSUED = "sae:*"
"""The common names that `qkms cert issue sae` gives."""


def find_idle_patterns(config: Config) -> Iterator[tuple[str, str]]:
    """Yields each such pattern with its warning, which begins with the field."""
    if (section := config.northbound) is None:
        return
    listeners = [each for each in (section.etsi014, section.skip) if each is not None]
    has_other_names = (
        section.sae_identity != "cn"
        or section.psk_file is not None
        or bool(config.tls.trust_domains)
        or any(each.client_ca is not None for each in listeners)
    )
    for site, patterns in sorted(section.sites.items()):
        for pattern in patterns:
            if listeners and not has_other_names and not patterns_overlap(pattern, _ISSUED):
                problem, step = "matches no certificate of qkms cert issue", f"did you mean sae:{pattern}?"
            elif not any(patterns_overlap(pattern, served) for served in section.saes):
                problem, step = "matches no SAE that northbound.saes admits", "correct one of the two."
            else:
                continue
            effect = "An encryptor that is in no site gets no fresh keys"
            yield (
                pattern,
                add_setting(f"northbound.sites.{site}", Text(f"{pattern} {problem}", f"{step} {effect}")),
            )
