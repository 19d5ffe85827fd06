"""The settings of an issuer that decide whom it admits."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass


@dataclass(frozen=True)
class Terms:
    """An issuer's id and URL, the template of its principals, and the claims that it requires.

    `claims` has a list of patterns for each claim, of which one must match.
    """

    issuer_id: str
    url: str
    principal: str
    claims: Mapping[str, Sequence[str]]

    @property
    def name(self) -> str:
        """The name of the issuer's resource."""
        return f"issuers/{self.issuer_id}"
