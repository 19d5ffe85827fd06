"""Channel options of both clients."""

_OPTIONS: tuple[tuple[str, int | str], ...] = (
    # The client makes its own retries; gRPC must not add any.
    ("grpc.enable_retries", 0),
    # Clients in the same process share neither connections nor back-off.
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 2_000),
    # Detects a node that stops without closing its connections while a watch is open.
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.keepalive_timeout_ms", 5_000),
    ("grpc.http2.ping_timeout_ms", 5_000),
    ("grpc.max_receive_message_length", 16 * 1024 * 1024),
)


def options(proxy: str) -> tuple[tuple[str, int | str], ...]:
    """Channel options; uses the profile's HTTP proxy or none, and ignores proxies from the environment."""
    return (*_OPTIONS, ("grpc.http_proxy", proxy) if proxy else ("grpc.enable_http_proxy", 0))
