"""Measures a mutual TLS handshake with each algorithm of the cluster's certificates."""

import json
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from statistics import median

import click
import grpc
from rich.console import Console
from rich.table import Table

from qkms import tls
from qkms.fs.pem import PemText
from qkms.pki.algorithms import ALGORITHMS, ML_DSA, P256, generate_key
from qkms.pki.authority import Authority, Subject
from qkms.tls.node_identity import DIRECT
from qkms_chaos.bench.measure.figures import MS
from qkms_chaos.bench.measure.machine import describe

HOST = "127.0.0.1"
TITLES = {
    "bytes": "bytes, both directions",
    "server_ms": "OpenSSL: server's CPU time, ms",
    "client_ms": "OpenSSL: client's CPU time, ms",
    "grpc_ms": "grpcio: both ends' CPU time with one call, ms",
}


@click.command("bench-handshakes")
@click.option("--count", type=click.IntRange(1), default=300, show_default=True, help="Handshakes of each kind.")
@click.option("--json", "as_json", is_flag=True, help="Print the figures as JSON.")
def bench_handshakes_command(count: int, as_json: bool) -> None:
    """Measure the CPU time and bytes of a TLS handshake with P-256 and with ML-DSA-65 certificates.

    Both ends run in this process, and present a certificate with its intermediate. The figures are medians.

    \b
    example:  qkms-chaos bench-handshakes --count 100
    """
    costs = bench_handshakes(count)
    if as_json:
        click.echo(json.dumps({"handshakes": costs, "machine": describe()}, indent=2))
        return
    table = Table("mutual handshake", P256, ML_DSA, "ratio")
    for name, title in TITLES.items():
        cells = (f"{costs[each][name]:,.{0 if name == 'bytes' else 2}f}" for each in (P256, ML_DSA))
        table.add_row(title, *cells, f"{costs[ML_DSA][name] / costs[P256][name]:.1f}")
    Console().print(table)


def bench_handshakes(count: int) -> dict[str, dict[str, float]]:
    """Returns the figures of TITLES by algorithm. The algorithms take turns, so other load affects both alike."""
    samples: dict[str, list[dict[str, float]]] = {algorithm: [] for algorithm in ALGORITHMS}
    with ExitStack() as servers:
        peers = {algorithm: _Peers(algorithm) for algorithm in ALGORITHMS}
        ports = {algorithm: servers.enter_context(each.serve_grpc()) for algorithm, each in peers.items()}
        for _ in range(count):
            for algorithm, each in peers.items():
                samples[algorithm].append(each.shake_hands() | {"grpc_ms": each.call_grpc(ports[algorithm])})
    return {
        algorithm: {name: median(sample[name] for sample in taken) for name in TITLES}
        for algorithm, taken in samples.items()
    }


class _Peers:
    """A client and a server with a renewed certificate, which a signing node's intermediate has issued."""

    def __init__(self, algorithm: str) -> None:
        root = Authority.generate("bench CA", algorithm=algorithm)
        key = generate_key(algorithm)
        signer = Authority(key, root.trusted, [root.sign_intermediate(key.public_key(), "node-1")])
        self._ca = root.certificate_pem
        self._chain, self._key = signer.issue(Subject("spiffe://bench/node/node-1", "node-1", [HOST]))
        files = [PemText(self._ca)], PemText(self._chain), PemText(self._key)
        self._client = tls.client_context(*files)
        self._server = tls.server_context(*files)

    def shake_hands(self) -> dict[str, float]:
        """Measures one handshake of `qkms.tls`, in memory, up to each end's knowing its peer."""
        ends = {"client_ms": tls.Session(self._client, HOST), "server_ms": tls.Session(self._server)}
        sample = dict.fromkeys(("bytes", *ends), 0.0)
        data = b""
        while not ends["server_ms"].established:
            for name, session in ends.items():
                begun = time.thread_time()
                session.receive(data)
                data = session.drain()
                sample[name] += (time.thread_time() - begun) * MS
                sample["bytes"] += len(data)
        return sample

    @contextmanager
    def serve_grpc(self) -> Iterator[int]:
        """Runs a server that echoes; yields its port."""
        methods: dict[str, grpc.RpcMethodHandler[bytes, bytes]] = {
            "Echo": grpc.unary_unary_rpc_method_handler(_echo)
        }
        credentials = grpc.ssl_server_credentials([(self._key, self._chain)], self._ca, require_client_auth=True)
        with ThreadPoolExecutor(max_workers=1) as pool:
            server = grpc.server(pool, [grpc.method_handlers_generic_handler("bench", methods)])
            port = server.add_secure_port(f"{HOST}:0", credentials)
            server.start()
            try:
                yield port
            finally:
                server.stop(0).wait()

    def call_grpc(self, port: int) -> float:
        """Returns the CPU time of this process for one call on a new connection, in milliseconds."""
        credentials = grpc.ssl_channel_credentials(self._ca, self._key, self._chain)
        begun = time.process_time()
        with grpc.secure_channel(f"{HOST}:{port}", credentials, DIRECT) as channel:
            echo: grpc.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary("/bench/Echo")
            echo(b"", timeout=60)
        return (time.process_time() - begun) * MS


def _echo(request: bytes, _context: object) -> bytes:
    return request
