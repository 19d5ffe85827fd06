"""Lists the listeners of a configuration."""

from collections.abc import Iterator

from qkms_node.config import Config
from qkms_qkd.tls import hybrid_group_available

# grpcio has its own TLS library, and `metrics.listen` has no TLS.
_WITHOUT_SYSTEM_TLS = frozenset({"rpc.listen", "enrol.listen", "metrics.listen"})


def list_listeners(config: Config) -> Iterator[tuple[str, str]]:
    """Yields the field and the address of each listener."""
    yield "raft.listen", config.raft.listen
    yield "rpc.listen", config.rpc.listen
    if config.rpc.crypto_listen is not None:
        yield "rpc.crypto_listen", config.rpc.crypto_listen
    if config.enrol is not None:
        yield "enrol.listen", config.enrol.listen
    if config.metrics is not None:
        yield "metrics.listen", config.metrics.listen
        if config.metrics.tls_listen is not None:
            yield "metrics.tls_listen", config.metrics.tls_listen
    if config.northbound is not None:
        for name, section in (("etsi014", config.northbound.etsi014), ("skip", config.northbound.skip)):
            if section is not None:
                yield f"northbound.{name}.listen", section.listen
    for name, integration in config.integrations.sections:
        yield f"integrations.{name}.listen", integration.listen


def list_classical(config: Config) -> list[str]:
    """Returns the fields of the listeners whose TLS cannot negotiate X25519MLKEM768 on this machine."""
    if hybrid_group_available():
        return []
    return [field for field, _ in list_listeners(config) if field not in _WITHOUT_SYSTEM_TLS]
