"""A real Prometheus reads a cluster with the example configuration, loads the alerts, and fills the dashboard."""

import json
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import httpx
import pytest

from qkms.pki.development import Identity
from qkms_client.types.access import Rule
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.waits import NotYet, patient, wait_for
from real_clusters.make_world import MakeWorld
from runbooks.documented_commands import ROOT

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

EXAMPLES = ROOT / "examples" / "monitoring"
PROMETHEUS = Identity("service", "prometheus")
NODES = ("node-1", "node-2")
SHORT = {"scrape_interval: 15s": "scrape_interval: 1s", "evaluation_interval: 15s": "evaluation_interval: 1s"}


@contextmanager
def prometheus(program: str, folder: Path, configuration: str) -> Iterator[str]:
    """Runs Prometheus on loopback; returns the URL of its API."""
    (folder / "prometheus.yml").write_text(configuration)
    shutil.copy(EXAMPLES / "alerts.yml", folder)
    address = f"127.0.0.1:{free_ports(1)[0]}"
    options = {
        "config.file": folder / "prometheus.yml",
        "storage.tsdb.path": folder / "data",
        "web.listen-address": address,
    }
    with (folder / "log").open("wb") as log:
        command = [program, *(f"--{name}={value}" for name, value in options.items())]
        running = subprocess.Popen(command, stdout=log, stderr=log)
    try:
        yield f"http://{address}/api/v1/"
    finally:
        running.terminate()
        running.wait()


def test_prometheus_reads_every_node(make_world: MakeWorld, tmp_path: Path) -> None:
    program = shutil.which("prometheus")
    if program is None:
        pytest.skip("prometheus is missing; install it with `make test-tools`")
    plain = free_ports(2)
    secured = [f"127.0.0.1:{port}" for port in free_ports(2)]
    overrides = {
        node: {"metrics": {"listen": f"127.0.0.1:{port}", "tls_listen": address}}
        for node, port, address in zip(NODES, plain, secured, strict=True)
    }
    with make_world(nodes=2, overrides=overrides) as world:
        files = world.cluster.authority.issue(PROMETHEUS)
        text = (EXAMPLES / "prometheus.yml").read_text()
        changes = SHORT | {
            "prometheus/ca.pem": str(files.ca),
            "prometheus/prometheus.pem": str(files.certificate),
            "prometheus/prometheus.key": str(files.private_key),
            '"10.0.0.1:9465", "10.0.0.2:9465", "10.0.0.3:9465"': ", ".join(map(json.dumps, secured)),
        }
        for old, new in changes.items():
            assert text.count(old) == 1, old
            text = text.replace(old, new)
        assert "10.0.0." not in text

        with prometheus(program, tmp_path, text) as api, httpx.Client(timeout=patient(10)) as http:

            def ask(path: str, **arguments: str) -> Any:
                try:
                    answer = http.get(api + path, params=arguments)
                except httpx.TransportError as error:
                    raise NotYet(str(error)) from None
                if answer.status_code == httpx.codes.SERVICE_UNAVAILABLE:
                    raise NotYet(answer.text)
                assert answer.status_code == httpx.codes.OK, answer.text
                return answer.json()["data"]

            def targets(health: str, error: str) -> None:
                found = [(each["health"], each["lastError"]) for each in ask("targets")["activeTargets"]]
                if len(found) != 2 or any(seen[0] != health or error not in seen[1] for seen in found):
                    raise NotYet(str(found))

            wait_for("both nodes to refuse Prometheus", lambda: targets("down", "403"), 30)
            world.observer.wait_root(1)
            world.operator.create_policy("monitoring", [Rule(actions=("metrics.read",))])
            world.operator.create_role("monitoring", principals=[PROMETHEUS.uri], policies=["monitoring"])
            wait_for("both nodes to be read", lambda: targets("up", ""), 30)

            def evaluated() -> None:
                rules = [rule for group in ask("rules")["groups"] for rule in group["rules"]]
                assert len(rules) == (EXAMPLES / "alerts.yml").read_text().count("- alert:")
                if any(rule["health"] != "ok" for rule in rules):
                    raise NotYet(str([(rule["name"], rule["health"], rule.get("lastError")) for rule in rules]))

            wait_for("every alert to be evaluated", evaluated, 30)

            def drawn() -> None:
                empty = set()
                for panel in json.loads((EXAMPLES / "dashboard.json").read_text())["panels"]:
                    queries = [target["expr"] for target in panel.get("targets", ())]
                    for name, value in {"$job": "qkms", "$instance": ".+", "$__rate_interval": "1m"}.items():
                        queries = [query.replace(name, value) for query in queries]
                    if queries and not any(ask("query", query=query)["result"] for query in queries):
                        empty.add(panel["title"])
                if empty - {"Alarms", "Errors", "Encryptors", "Rotations"}:
                    raise NotYet(f"these panels are empty: {empty}")

            wait_for("the dashboard to be filled", drawn, 30)
