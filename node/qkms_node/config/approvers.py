"""Finds the names in `access.approvers` for which the cluster issues no certificate. Pure."""

import re
from collections.abc import Iterator

from qkms.approvals import SETTING
from qkms_node.config.node import Config


def find_impossible_approvers(config: Config) -> Iterator[str]:
    """Yields a warning for each such name. It is no error, because a company's CA may issue other names."""
    domain = f"spiffe://{config.tls.trust_domain}"
    for name in config.access.approvers:
        if not re.fullmatch(rf"{re.escape(domain)}/(operator|auditor|service)/[^/]+", name):
            yield (
                f"{SETTING}: `qkms cert issue` gives no person the name {name}, so nobody may be able to approve; "
                f"did you mean {domain}/operator/{name.rpartition('/')[2]}?"
            )
