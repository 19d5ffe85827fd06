"""The oldest release whose nodes work with the programs of this one. The stored data of every release opens."""

import re

from qkms.sentences import Text

OLDEST_RELEASE = "0.13.0"
OLDEST = 21
"""The cluster version of that release."""


def is_old_release(release: str) -> bool:
    """Whether a node's release, as its status names it, is before OLDEST_RELEASE."""
    return re.match(r"0\.(\d|1[0-2])\.", release) is not None


def describe_too_old(node: str) -> Text:
    """Says why a node is refused. Stopping all nodes is no safe advice, because of the seal mode `peers`."""
    return Text(
        f"{node} runs a release before {OLDEST_RELEASE}, which cannot work with this one",
        f"upgrade every node to {OLDEST_RELEASE} first, one at a time and with the `qkms` of that release",
    )
