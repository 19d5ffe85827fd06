"""Runs real KME processes on loopback ports, with SAE node-i at kme-i."""

import json
import os
import signal
import ssl
import subprocess
import sys
import tempfile
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from functools import cache
from itertools import combinations
from pathlib import Path
from threading import Lock
from typing import Any

import httpx

from basics.eventually import until
from kmes.certificates import Leaf, TestAuthority
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.waits import patient
from qkms_qkd.etsi014.client import Etsi014Link

DEADLINE_S = 60.0
SCRIPT = Path(__file__).with_name("kme_host.py")


class KmeHost:
    """The process that forks KMEs; see `kme_host`."""

    def __init__(self) -> None:
        self._asking = Lock()
        self._process = subprocess.Popen(
            [sys.executable, str(SCRIPT)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )

    def start(self, *arguments: str | Path, out: Path, log: Path, patience: float = 1.0) -> int:
        """Runs `qkms-kme` with these arguments and returns its process id."""
        words = [str(argument) for argument in arguments]
        pid = self._ask(arguments=words, out=str(out), log=str(log), patience=patience)
        assert pid is not None
        return pid

    def status(self, pid: int, *, wait: bool) -> int | None:
        """The exit status; None while the process runs."""
        return self._ask(pid=pid, wait=wait)

    def close(self) -> None:
        """Kills all processes that still run."""
        self._process.communicate()

    def _ask(self, **what: object) -> int | None:
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        with self._asking:
            print(json.dumps(what), file=self._process.stdin, flush=True)
            answer: int | None = json.loads(self._process.stdout.readline())
        return answer


@cache
def kme_host() -> KmeHost:
    """The host of this test process; conftest closes it."""
    return KmeHost()


def qkms_kme(*arguments: str | Path) -> subprocess.CompletedProcess[str]:
    """Runs the command until it ends."""
    with tempfile.TemporaryDirectory() as folder:
        out, log = Path(folder, "out"), Path(folder, "log")
        status = kme_host().status(kme_host().start(*arguments, out=out, log=log), wait=True)
        assert status is not None
        return subprocess.CompletedProcess(arguments, status, out.read_text(), log.read_text())


METROPOLITAN = "length_km = 25.0\npulse_rate_hz = 1.0e8\nblock_s = 0.05\n"


class KmeNetwork:
    """KMEs in one folder: a full mesh, or only the links in `joined`. `relaying` goes into [network].

    Their timeouts towards each other are extended as much as every other wait.
    """

    def __init__(
        self,
        folder: Path,
        size: int,
        *,
        keys: str = "",
        link: str = "",
        skip: bool = False,
        optics: str = METROPOLITAN,
        joined: Sequence[tuple[str, str]] | None = None,
        relaying: str | None = None,
        max_stored: int = 200,
    ) -> None:
        self.folder = folder
        self.authority = TestAuthority(folder / "pki")
        self.names = [f"kme-{i + 1}" for i in range(size)]
        ports = free_ports(3 * size)
        self._skip = skip
        self._sae_port = dict(zip(self.names, ports[:size], strict=True))
        self._link_port = dict(zip(self.names, ports[size : 2 * size], strict=True))
        self._skip_port = dict(zip(self.names, ports[2 * size :], strict=True))
        self._keys = keys
        self._link = link
        self._optics = optics
        self._joined = [frozenset(pair) for pair in (joined or combinations(self.names, 2))]
        self._relaying = relaying
        self._max_stored = max_stored
        self._processes: dict[str, int] = {}
        self._admin: dict[str, httpx.Client] = {}
        self.operator = self.authority.issue("operator", "admin")
        self._nodes = {name: self.authority.issue("node", _node(name)) for name in self.names}
        for name in self.names:
            self._write(name)

    def start(self, *names: str) -> None:
        """Starts these KMEs (all by default) and waits until they are ready."""
        names = names or tuple(self.names)
        seen = {name: len(self.log(name)) for name in names}
        for name in names:
            log = self.log_file(name)
            self._processes[name] = kme_host().start(
                "serve", "--config", self.config(name), out=log, log=log, patience=patient(1.0)
            )
        until(lambda: all(self._ready(name, seen[name]) for name in names), "the KMEs are ready")

    def stop(self, name: str, number: int = signal.SIGTERM) -> int:
        """Sends the signal and returns the exit status."""
        if name in self._admin:
            self._admin.pop(name).close()
        pid = self._processes.pop(name)
        os.kill(pid, number)
        status = kme_host().status(pid, wait=True)
        assert status is not None
        return status

    def runs(self, name: str) -> bool:
        """Whether the KME was started and not stopped."""
        return name in self._processes

    def signal(self, name: str, number: int) -> None:
        """Sends a signal to a KME that keeps running."""
        os.kill(self._processes[name], number)

    def stop_all(self) -> None:
        """Kills all KMEs that still run."""
        for name in list(self._processes):
            self.stop(name, signal.SIGKILL)

    def config(self, name: str) -> Path:
        """The TOML file of a KME."""
        return self.folder / f"{name}.toml"

    def data_dir(self, name: str) -> Path:
        """The data folder of a KME."""
        return self.folder / f"{name}-data"

    def log_file(self, name: str) -> Path:
        """Standard error of a KME, from all its runs."""
        path = self.folder / f"{name}.log"
        path.touch()
        return path

    def log(self, name: str) -> list[dict[str, Any]]:
        """Its complete log lines."""
        text = self.log_file(name).read_text()
        return [json.loads(line) for line in text[: text.rfind("\n") + 1].splitlines()]

    def url(self, name: str) -> str:
        """The URL for SAEs."""
        return f"https://127.0.0.1:{self._sae_port[name]}"

    def link_url(self, name: str) -> str:
        """The URL for other KMEs."""
        return f"https://127.0.0.1:{self._link_port[name]}"

    def skip_url(self, name: str) -> str:
        """The SKIP URL for SAEs, if the network has SKIP."""
        return f"https://127.0.0.1:{self._skip_port[name]}"

    def node(self, kme: str) -> Leaf:
        """The certificate of the SAE at this KME."""
        return self._nodes[kme]

    def link(self, kme: str, peer: str) -> Etsi014Link:
        """The link from the SAE at `kme` to the SAE at `peer`; the caller closes it."""
        return Etsi014Link(
            kme_id=kme,
            url=self.url(kme),
            local_sae=_node(kme),
            peer_sae=_node(peer),
            ca=self.node(kme).ca,
            certificate=self.node(kme).certificate,
            private_key=self.node(kme).private_key,
            kme_identity=f"spiffe://qkms.dev/kme/{kme}",
            timeout_s=patient(10.0),
        )

    @asynccontextmanager
    async def both_ends(self, kme: str, peer: str) -> AsyncIterator[tuple[Etsi014Link, Etsi014Link]]:
        """Both ends of a link: of the SAE at `kme`, and of the SAE at `peer`."""
        here, there = self.link(kme, peer), self.link(peer, kme)
        try:
            yield here, there
        finally:
            await here.close()
            await there.close()

    def http(self, leaf: Leaf, base: str) -> httpx.Client:
        """A plain HTTP client with this certificate; the caller closes it."""
        context = ssl.create_default_context(cafile=str(leaf.ca))
        context.load_cert_chain(leaf.certificate, leaf.private_key)
        return httpx.Client(verify=context, base_url=base, trust_env=False, timeout=patient(30.0))

    def admin(self, kme: str) -> httpx.Client:
        """The operator's HTTP client for a running KME."""
        if kme not in self._admin:
            self._admin[kme] = self.http(self.operator, self.url(kme))
        return self._admin[kme]

    def admin_links(self, kme: str) -> dict[str, dict[str, Any]]:
        """The links that the admin API of a KME shows, by peer."""
        answer = self.admin(kme).get("/admin/v1/links")
        assert answer.status_code == 200
        return {link["peer"]: link for link in answer.json()["links"]}

    def set_faults(self, kme: str, peer: str, **faults: object) -> dict[str, Any]:
        """Sets the faults of a link and returns the link from the answer."""
        answer = self.admin(kme).put(f"/admin/v1/links/{peer}/faults", json=faults)
        assert answer.status_code == 200, answer.text
        link: dict[str, Any] = answer.json()
        return link

    def cut(self, kme: str, peer: str) -> None:
        """Cuts the link, and waits until both ends store all keys distilled before."""
        running, other = sorted((kme, peer))
        self.set_faults(running, other, cut=True)
        self.wait_discarded(running, other, 1)

    def wait_discarded(self, running: str, other: str, blocks: int) -> None:
        """Waits until the end that runs the model has discarded this many more blocks."""
        wanted = self.admin_links(running)[other]["discarded_blocks"] + blocks
        until(
            lambda: self.admin_links(running)[other]["discarded_blocks"] >= wanted,
            f"{blocks} blocks are discarded",
        )

    def drain(self, kme: str, peer: str) -> int:
        """Draws all keys stored at this end and returns their number."""
        drawn = 0
        with self.http(self.node(kme), self.url(kme)) as http:
            while number := min(100, self.stored(kme, peer)):
                answer = http.get(f"/api/v1/keys/{_node(peer)}/enc_keys?number={number}")
                assert answer.status_code == 200, answer.text
                drawn += number
        return drawn

    def kme_faults(self, kme: str) -> dict[str, Any]:
        """The faults of a KME as a whole."""
        answer = self.admin(kme).get("/admin/v1/faults")
        assert answer.status_code == 200, answer.text
        faults: dict[str, Any] = answer.json()
        return faults

    def set_kme_faults(self, kme: str, **faults: object) -> None:
        """Sets exactly these faults for a KME as a whole."""
        answer = self.admin(kme).put("/admin/v1/faults", json=faults)
        assert answer.status_code == 200, answer.text

    def stored(self, kme: str, peer: str) -> int:
        """The number of keys that can be drawn at this end."""
        return int(self.admin_links(kme)[peer]["stored_key_count"])

    def wait_stored(self, kme: str, peer: str, at_least: int) -> None:
        """Waits until both ends hold this many keys."""
        for here, there in ((kme, peer), (peer, kme)):
            until(
                lambda here=here, there=there: self.stored(here, there) >= at_least,
                f"{at_least} keys at {here} for {there}",
            )

    def _ready(self, name: str, seen: int) -> bool:
        ended = kme_host().status(self._processes[name], wait=False)
        assert ended is None, f"{name} ended with {ended}: {self.log_file(name).read_text()[-2000:]}"
        return any(line["event"] == "kme.ready" for line in self.log(name)[seen:])

    def _write(self, name: str) -> None:
        leaf = self.authority.issue("kme", name)
        links = "\n".join(
            f'[[links]]\npeer = "{peer}"\npeer_address = "127.0.0.1:{self._link_port[peer]}"\n'
            f"{self._optics}{self._link}"
            for peer in self.names
            if {peer, name} in self._joined
        )
        saes = "\n".join(f'[[saes]]\nid = "{_node(kme)}"\nkme = "{kme}"' for kme in self.names)
        # An SAE of the last KME that is not involved in any draw.
        saes += f'\n[[saes]]\nid = "bystander"\nkme = "{self.names[-1]}"'
        skip = f'[skip]\nlisten = "127.0.0.1:{self._skip_port[name]}"\n' if self._skip else ""
        self.config(name).write_text(
            f'[kme]\nid = "{name}"\nlisten = "127.0.0.1:{self._sae_port[name]}"\n'
            f'link_listen = "127.0.0.1:{self._link_port[name]}"\ndata_dir = "{self.data_dir(name)}"\n'
            'admins = ["spiffe://qkms.dev/operator/admin"]\n'
            f'[tls]\nca = "{leaf.ca}"\ncertificate = "{leaf.certificate}"\nprivate_key = "{leaf.private_key}"\n'
            f"[keys]\nmax_stored = {self._max_stored}\n{self._keys}\n"
            f"{skip}{saes}\n{links}\n{self._network(name)}\n"
        )

    def _network(self, name: str) -> str:
        if self._relaying is None:
            return ""
        others = [sorted(pair) for pair in self._joined if name not in pair]
        return f"[network]\nlinks = {json.dumps(others)}\n{self._relaying}"


def _node(kme: str) -> str:
    return kme.replace("kme", "node")
