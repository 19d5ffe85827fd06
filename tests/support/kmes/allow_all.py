"""A draw policy for tests of links that need none."""

from qkms_qkd.errors import LinkError
from qkms_qkd.link import LinkStatus


class AllowAll:
    """Allows drawing from every KME and records nothing; satisfies DrawPolicy."""

    def record_status(self, kme_id: str, seen: LinkStatus | LinkError) -> None:
        """Does nothing."""

    def check_draw(self, kme_id: str, status: LinkStatus) -> LinkError | None:
        """Always None."""
        return None

    check_prefetch = check_draw

    def record_prefetch(self, kme_id: str, number: int, size_bits: int) -> None:
        """Does nothing."""
