"""Channel options of both clients."""

CRYPTO_PING_MS = 30_000
"""Pings keep a load balancer or NAT from forgetting an idle connection. Every crypto port allows them."""

_OPTIONS: tuple[tuple[str, int | str], ...] = (
    # The client makes its own retries; gRPC must not add any.
    ("grpc.enable_retries", 0),
    # Clients in the same process share neither connections nor back-off.
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 2_000),
    ("grpc.keepalive_timeout_ms", 5_000),
    ("grpc.http2.ping_timeout_ms", 5_000),
    ("grpc.max_receive_message_length", 16 * 1024 * 1024),
)


def options(proxy: str, *, crypto: bool = False) -> tuple[tuple[str, int | str], ...]:
    """Channel options; uses the profile's HTTP proxy or none, and ignores proxies from the environment.

    `crypto`: for a node's crypto port.
    """
    route = ("grpc.http_proxy", proxy) if proxy else ("grpc.enable_http_proxy", 0)
    if not crypto:
        # Detects a node that stops without closing its connections while a watch is open. Without a call, the node
        # pings instead: those before 0.4.0 close a connection on which the client does.
        return (*_OPTIONS, route, ("grpc.keepalive_time_ms", 10_000))
    idle = ("grpc.keepalive_permit_without_calls", 1), ("grpc.http2.max_pings_without_data", 0)
    return (*_OPTIONS, route, ("grpc.keepalive_time_ms", CRYPTO_PING_MS), *idle)
