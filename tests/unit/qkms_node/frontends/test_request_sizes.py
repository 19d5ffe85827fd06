"""Each HTTP listener reads a body of its documented size, and refuses one byte more."""

import pytest

from protocols.frontend_node import frontend_node

pytestmark = pytest.mark.node

LIMITS = (
    ("vault", "v1/transit/random", 4 << 20, 413),
    ("etsi014", "api/v1/keys/other/enc_keys", 64 << 10, 400),
    ("skip", "capabilities", 64 << 10, 400),
    ("metrics", "health/live", 4 << 10, 413),
)


async def test_body_size_limits(tmp_path):
    async with frontend_node(tmp_path) as served:
        for listener, path, limit, status in LIMITS:
            url = served.url(listener, path)
            method = "POST" if listener in ("vault", "etsi014") else "GET"
            largest = await served.http.request(method, url, content=b"{}".ljust(limit))
            assert largest.status_code == 200, largest.text
            refused = await served.http.request(method, url, content=b"{}".ljust(limit + 1))
            assert (refused.status_code, f"larger than {limit} bytes" in refused.text) == (status, True), listener
