"""Generates the Grafana dashboard examples/monitoring/dashboard.json from the panels below.

`--check` exits 1 when the committed file differs from what would be generated.
"""

import json
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import click

TARGET = Path(__file__).resolve().parent.parent / "examples" / "monitoring" / "dashboard.json"
SELECTED = 'job="$job", instance=~"$instance"'
"""Replaces @ in queries: the cluster and the nodes chosen at the top of the dashboard."""
SOURCE = {"type": "prometheus", "uid": "${datasource}"}
WIDTH = 8
HEIGHT = 8
COLUMNS = 3

LINK = "{{instance}} to {{peer}}, {{kme}}"
NODE = "{{instance}}"
UP = {0: ("no", "red"), 1: ("yes", "green")}
SEVERITIES = {3: ("warning", "yellow"), 4: ("minor", "orange"), 5: ("major", "red"), 6: ("critical", "dark-red")}


@dataclass(frozen=True)
class Panel:
    """One panel. `queries`: PromQL and legend. `unit`: a unit id of Grafana.

    `states`: text and colour of each value, for a panel that shows states over time instead of curves.
    """

    title: str
    description: str
    unit: str
    queries: tuple[tuple[str, str], ...]
    states: dict[int, tuple[str, str]] | None = None


def percentile(metric: str, by: str, legend: str) -> tuple[str, str]:
    """The query for the 99th percentile of a histogram."""
    return f"histogram_quantile(0.99, sum by (le, {by}) (rate({metric}_bucket{{@}}[$__rate_interval])))", legend


ROWS: dict[str, tuple[Panel, ...]] = {
    "Cluster": (
        Panel("Health", "Checks of /health.", "none", (("qkms_health{@}", f"{NODE} {{{{check}}}}"),), UP),
        Panel("Leader", "Which node leads.", "none", (('qkms_raft_role{@, role="leader"}', NODE),), UP),
        Panel("Staleness", "Age of the state that a node reads.", "s", (("qkms_staleness_seconds{@}", NODE),)),
        Panel(
            "Changes",
            "Commands proposed to the ledger, by outcome.",
            "ops",
            (("sum by (outcome) (rate(qkms_proposals_total{@}[$__rate_interval]))", "{{outcome}}"),),
        ),
        Panel(
            "Time of a change",
            "99th percentile of the time from a proposal to its committed outcome.",
            "s",
            (percentile("qkms_proposal_duration_seconds", "instance", NODE),),
        ),
        Panel(
            "Age of the root",
            "Time since the active root epoch was activated.",
            "s",
            (("time() - max(qkms_root_activated_timestamp_seconds{@})", "root"),),
        ),
    ),
    "QKD links": (
        Panel(
            "QBER",
            "Quantum bit error rate, and the usual one of the link.",
            "percentunit",
            (("qkms_link_qber{@}", LINK), ("qkms_link_qber_baseline{@}", f"{LINK}: baseline")),
        ),
        Panel("Link is up", "As the KME reports it.", "none", (("qkms_link_up{@}", LINK),), UP),
        Panel(
            "Alarms",
            "Raised alarms of the links, by severity.",
            "none",
            (("max by (instance, peer, kme, alarm) (qkms_link_alarm{@})", f"{LINK}: {{{{alarm}}}}"),),
            SEVERITIES,
        ),
        Panel(
            "Key rate",
            "Secret key rate of the link, and the rate at which this node takes keys.",
            "bps",
            (
                ("qkms_link_skr_bits_per_second{@}", LINK),
                ("qkms_link_expected_consumption_bits_per_second{@}", f"{LINK}: used"),
            ),
        ),
        Panel("Stores", "Keys in store at the KME.", "short", (("qkms_link_stored_keys{@}", LINK),)),
        Panel(
            "Keys used and discarded",
            "Keys that nodes took from the stores, and those that they refused to use.",
            "ops",
            (
                ("sum by (role) (rate(qkms_link_keys_used_total{@}[$__rate_interval]))", "used as {{role}}"),
                ("sum by (reason) (rate(qkms_link_keys_discarded_total{@}[$__rate_interval]))", "{{reason}}"),
            ),
        ),
    ),
    "Calls": (
        Panel(
            "Calls",
            "Finished calls, by method.",
            "reqps",
            (("sum by (method) (rate(qkms_rpc_requests_total{@}[$__rate_interval]))", "{{method}}"),),
        ),
        Panel(
            "Errors",
            "Calls that ended with an error, by its code.",
            "reqps",
            (('sum by (code) (rate(qkms_rpc_requests_total{@, code!="OK"}[$__rate_interval]))', "{{code}}"),),
        ),
        Panel(
            "Latency",
            "99th percentile, by method.",
            "s",
            (percentile("qkms_rpc_duration_seconds", "method", "{{method}}"),),
        ),
        Panel(
            "Rotations",
            "Requested rotations of keys and of the root, by outcome.",
            "ops",
            (
                (
                    "sum by (kind, code) (rate(qkms_rotations_total{@}[$__rate_interval]))",
                    "{{kind}} {{code}}",
                ),
            ),
        ),
        Panel(
            "Encryptors",
            "Requests for SAE keys, by operation and code.",
            "reqps",
            (
                (
                    "sum by (operation, code) (rate(qkms_northbound_requests_total{@}[$__rate_interval]))",
                    "{{operation}} {{code}}",
                ),
            ),
        ),
        Panel(
            "Key versions",
            "Key versions in the ledger, by state.",
            "short",
            (("max by (state) (qkms_key_versions{@})", "{{state}}"),),
        ),
    ),
    "Nodes": (
        Panel(
            "Audit files",
            "Size of the audit files that are not archived yet.",
            "bytes",
            (("sum by (instance) (qkms_audit_file_bytes{@})", NODE),),
        ),
        Panel(
            "Backup age",
            "Age of the newest backup, by any node or caller.",
            "s",
            (("min(qkms_backup_age_seconds{@})", "newest backup"),),
        ),
        Panel(
            "Audit can be written",
            "A node that cannot write its audit refuses calls.",
            "none",
            (("qkms_audit_writable{@}", NODE),),
            UP,
        ),
        Panel("Free disk space", "On the disk with the data.", "bytes", (("qkms_disk_free_bytes{@}", NODE),)),
        Panel(
            "Certificates",
            "Time until they expire.",
            "s",
            (
                (
                    "clamp_min(qkms_certificate_expiry_timestamp_seconds{@} - time(), 0)",
                    f"{NODE} {{{{certificate}}}} {{{{kme}}}}",
                ),
            ),
        ),
        Panel("Memory", "Resident memory.", "bytes", (("process_resident_memory_bytes{@}", NODE),)),
        Panel(
            "Processor",
            "Processor time used; 100% is one core.",
            "percentunit",
            (("rate(process_cpu_seconds_total{@}[$__rate_interval])", NODE),),
        ),
        Panel(
            "Disk syncs",
            "99th percentile for the Raft journal and the audit log. It should stay below 10 ms.",
            "s",
            (percentile("qkms_disk_sync_duration_seconds", "instance, file", f"{NODE} {{{{file}}}}"),),
        ),
        Panel(
            "Pauses",
            "How long Raft repeatedly stands still. If the syncs are quick, the node lacks processor time.",
            "s",
            (("qkms_raft_pause_seconds{@}", NODE),),
        ),
    ),
}


def dashboard() -> dict[str, Any]:
    """The dashboard in Grafana's JSON model."""
    return {
        "title": "qkms",
        "uid": "qkms",
        "description": "QKD links, keys and nodes of a qkms cluster.",
        "tags": ["qkms"],
        "schemaVersion": 39,
        "editable": True,
        "graphTooltip": 1,
        "refresh": "30s",
        "time": {"from": "now-6h", "to": "now"},
        "annotations": {"list": []},
        "templating": {"list": list(_variables())},
        "panels": list(_panels()),
    }


def _variables() -> Iterator[dict[str, Any]]:
    yield {"name": "datasource", "label": "Data source", "type": "datasource", "query": "prometheus"}
    for name, label, query in (
        ("job", "Cluster", "label_values(qkms_build_info, job)"),
        ("instance", "Node", 'label_values(qkms_build_info{job="$job"}, instance)'),
    ):
        several = name == "instance"
        yield {
            "name": name,
            "label": label,
            "type": "query",
            "datasource": SOURCE,
            "query": {"query": query, "refId": name},
            "refresh": 2,
            "sort": 1,
            "multi": several,
            "includeAll": several,
            **({"allValue": ".+"} if several else {}),
        }


def _panels() -> Iterator[dict[str, Any]]:
    number = y = 0
    for title, panels in ROWS.items():
        number += 1
        place = {"h": 1, "w": WIDTH * COLUMNS, "x": 0, "y": y}
        yield {"id": number, "type": "row", "title": title, "collapsed": False, "gridPos": place, "panels": []}
        y += 1
        for position, panel in enumerate(panels):
            number += 1
            row, column = divmod(position, COLUMNS)
            place = {"h": HEIGHT, "w": WIDTH, "x": column * WIDTH, "y": y + row * HEIGHT}
            yield {"id": number, "gridPos": place, **_panel(panel)}
        y += -(-len(panels) // COLUMNS) * HEIGHT


def _panel(panel: Panel) -> dict[str, Any]:
    defaults: dict[str, Any] = {"unit": panel.unit}
    options: dict[str, Any] = {
        "legend": {"displayMode": "list", "placement": "bottom", "showLegend": True, "calcs": []},
        "tooltip": {"mode": "multi", "sort": "desc"},
    }
    if panel.states is None:
        defaults["min"] = 0
    else:
        texts = {str(value): {"text": text, "color": colour} for value, (text, colour) in panel.states.items()}
        defaults["mappings"] = [{"type": "value", "options": texts}]
        options |= {"showValue": "auto", "mergeValues": True, "rowHeight": 0.9}
    return {
        "type": "timeseries" if panel.states is None else "state-timeline",
        "title": panel.title,
        "description": panel.description,
        "datasource": SOURCE,
        "fieldConfig": {"defaults": defaults, "overrides": []},
        "options": options,
        "targets": [
            {
                "refId": chr(ord("A") + i),
                "expr": query.replace("@", SELECTED),
                "legendFormat": legend,
                "range": True,
            }
            for i, (query, legend) in enumerate(panel.queries)
        ],
    }


@click.command(help=__doc__)
@click.option("--check", is_flag=True, help="Write nothing; exit with status 1 if the file is stale.")
def main(check: bool) -> None:
    text = json.dumps(dashboard(), indent=1) + "\n"
    if not check:
        TARGET.write_text(text)
    elif not TARGET.exists() or TARGET.read_text() != text:
        sys.exit(f"{TARGET.name} is stale; run scripts/generate_dashboard.py")


if __name__ == "__main__":
    main()
