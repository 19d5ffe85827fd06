"""Lets caches overflow after one entry, instead of after thousands. No result may depend on their sizes."""

LIMITS = (
    "qkms_client.aio.batching.STREAM_CALLS",
    "qkms_node.access.guard.MAX_DECISIONS",
    "qkms_node.access.guard.MAX_PRINCIPALS",
    "qkms_node.access.policy.MAX_INDEXES",
    "qkms_node.access.revocations.MAX_CACHED",
    "qkms_node.frontends.grpc.callers.MAX_CACHED",
    "qkms_node.frontends.http2.connection.MAX_RESET",
    "qkms_node.frontends.http2.headers.CACHED",
    "qkms_node.frontends.vault.router.CACHED_PATHS",
    "qkms_node.service.keys.versions.CACHED_SELECTIONS",
    "qkms_node.service.keys.watch.MAX_SHARED",
)


def shrink_caches(monkeypatch):
    for limit in LIMITS:
        monkeypatch.setattr(limit, 1)
