"""The files in examples/monitoring: each alert fires when it should and says what helps; every metric exists."""

import json
import re
import shutil
import subprocess
import sys
from pathlib import Path

import httpx
import pytest

from one_node.local_node import create_key, local_node
from qkms.findings import ANY_ALERT, CATALOGUE, NO_ALERT, Severity
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.waits import patient
from qkms_node.config.sections import MetricsSection
from runbooks.documented_commands import ROOT, unknown_in

pytestmark = [pytest.mark.node, pytest.mark.slow]

MONITORING = ROOT / "examples" / "monitoring"
ALERTS = MONITORING / "alerts.yml"
DAY_S = 86_400
AT = 'job="qkms", instance="node-1"'
OTHER = 'job="qkms", instance="node-2"'
LINK = f'{AT}, peer="node-2", kme="kme-1"'

HEALTHY: dict[str, float] = {
    f"up{{{AT}}}": 1,
    f"up{{{OTHER}}}": 1,
    f"qkms_history_id{{{AT}}}": 1_798_000_000_000_000,
    f"qkms_history_id{{{OTHER}}}": 1_798_000_000_000_000,
    f"qkms_approvers_checksum{{{AT}}}": 123_456_789,
    f"qkms_approvers_checksum{{{OTHER}}}": 123_456_789,
    f'qkms_raft_role{{{AT}, role="leader"}}': 1,
    f'qkms_root_epoch_held{{{AT}, epoch="1"}}': 1,
    f'qkms_root_epoch_held{{{OTHER}, epoch="1"}}': 0,
    f'qkms_finding{{{AT}, code="store-low", severity="hint"}}': 1,
    f"qkms_raft_leader_known{{{AT}}}": 1,
    f'qkms_health{{{AT}, check="write"}}': 1,
    f"qkms_root_activated_timestamp_seconds{{{AT}}}": 0,
    f'qkms_root_below_policy{{{AT}, policy="require_qkd"}}': 0,
    f'qkms_sealed{{{AT}, mode="keyfile"}}': 0,
    f"qkms_staleness_seconds{{{AT}}}": 0.2,
    f"qkms_raft_apply_lag{{{AT}}}": 0,
    f"qkms_disk_low{{{AT}}}": 0,
    f"qkms_disk_free_bytes{{{AT}}}": 50e9,
    f"qkms_disk_size_bytes{{{AT}}}": 100e9,
    f"process_open_fds{{{AT}}}": 60,
    f"process_max_fds{{{AT}}}": 20_000,
    f"qkms_audit_writable{{{AT}}}": 1,
    f"qkms_audit_archive_fails{{{AT}}}": 0,
    f'qkms_certificate_expiry_timestamp_seconds{{{AT}, certificate="node", kme=""}}': 60 * DAY_S,
    f'qkms_peer_certificate_expiry_timestamp_seconds{{{AT}, code="client-certificate-expiring"}}': 20 * DAY_S,
    f'qkms_certificate_expiry_timestamp_seconds{{{AT}, certificate="ca", kme=""}}': 900 * DAY_S,
    f"qkms_backup_age_seconds{{{AT}}}": 11 * 3600,
    f"qkms_backup_interval_seconds{{{AT}}}": 6 * 3600,
    f"qkms_backup_fails{{{AT}}}": 0,
    f'qkms_issuer_fetch_fails{{{AT}, issuer="ci"}}': 0,
    f"qkms_clock_wrong{{{AT}}}": 0,
    f"qkms_rotations_overdue{{{AT}}}": 0,
    f"qkms_witness{{{AT}}}": 0,
    f'qkms_link_alarm{{{LINK}, alarm="store_low", severity="warning"}}': 3,
}
FAULTS: dict[str, tuple[str, float]] = {
    "QkmsTwoHistories": (f"qkms_history_id{{{AT}}}", 0),
    "QkmsApproversDiffer": (f"qkms_approvers_checksum{{{AT}}}", 0),
    "QkmsEpochWithoutHolder": (f'qkms_root_epoch_held{{{AT}, epoch="1"}}', 0),
    "QkmsWarning": (f'qkms_finding{{{AT}, code="root-overdue", severity="warning"}}', 1),
    "QkmsNoLeader": (f"qkms_raft_leader_known{{{AT}}}", 0),
    "QkmsWritesRefused": (f'qkms_health{{{AT}, check="write"}}', 0),
    "QkmsRootBelowPolicy": (f'qkms_root_below_policy{{{AT}, policy="require_qkd"}}', 1),
    "QkmsRotationOverdue": (f"qkms_rotations_overdue{{{AT}}}", 2),
    "QkmsRootOld": (f"qkms_root_activated_timestamp_seconds{{{AT}}}", -50 * DAY_S),
    "QkmsNodeDown": (f"up{{{AT}}}", 0),
    "QkmsNodeSealed": (f'qkms_sealed{{{AT}, mode="keyfile"}}', 1),
    "QkmsNodeLags": (f"qkms_staleness_seconds{{{AT}}}", 60),
    "QkmsSealKeyChanged": (f'qkms_finding{{{AT}, code="seal-key-changed", severity="alarm"}}', 1),
    "QkmsDiskSlow": (f'qkms_finding{{{AT}, code="disk-slow", severity="warning"}}', 1),
    "QkmsDiskFull": (f"qkms_disk_low{{{AT}}}", 1),
    "QkmsDiskLow": (f"qkms_disk_free_bytes{{{AT}}}", 5e9),
    "QkmsConnectionsMany": (f"process_open_fds{{{AT}}}", 14_000),
    "QkmsAuditFails": (f"qkms_audit_writable{{{AT}}}", 0),
    "QkmsAuditNotArchived": (f"qkms_audit_archive_fails{{{AT}}}", 1),
    "QkmsCertificateExpires": (
        f'qkms_certificate_expiry_timestamp_seconds{{{AT}, certificate="node", kme=""}}',
        9 * DAY_S,
    ),
    "QkmsPeerCertificateExpires": (
        f'qkms_peer_certificate_expiry_timestamp_seconds{{{AT}, code="client-certificate-expiring"}}',
        13 * DAY_S,
    ),
    "QkmsCaExpires": (f'qkms_certificate_expiry_timestamp_seconds{{{AT}, certificate="ca", kme=""}}', 99 * DAY_S),
    "QkmsBackupOld": (f"qkms_backup_age_seconds{{{AT}}}", 13 * 3600),
    "QkmsBackupsFail": (f"qkms_backup_fails{{{AT}}}", 1),
    "QkmsIssuerKeysFail": (f'qkms_issuer_fetch_fails{{{AT}, issuer="ci"}}', 1),
    "QkmsClockWrong": (f"qkms_clock_wrong{{{AT}}}", 1),
    "QkmsLinkDown": (f'qkms_link_alarm{{{LINK}, alarm="link_down", severity="major"}}', 5),
    "QkmsQberHigh": (f'qkms_link_alarm{{{LINK}, alarm="qber_rise", severity="major"}}', 5),
    "QkmsQberUnknown": (f'qkms_link_alarm{{{LINK}, alarm="telemetry_lost", severity="major"}}', 5),
    "QkmsStoreLow": (f'qkms_link_alarm{{{LINK}, alarm="store_low", severity="minor"}}', 4),
}


def constant(values: dict[str, float]) -> dict[str, str]:
    return {name: f"{value:.9g}x200" for name, value in values.items()}


def clusters() -> dict[str, dict[str, str]]:
    """The series of a healthy cluster, and of one for each alert, in the notation of promtool."""
    calls = f'qkms_rpc_requests_total{{{AT}, method="KeyService/GetKey", consistency="none"'
    found = {alert: constant(HEALTHY | {name: value}) for alert, (name, value) in FAULTS.items()}
    found["QkmsClusterDown"] = constant({f"up{{{AT}}}": 0, f"up{{{OTHER}}}": 0})
    found["QkmsLogDropped"] = constant(HEALTHY) | {f"qkms_log_lines_dropped_total{{{AT}}}": "0+5x200"}
    found["QkmsSecretsCrossSites"] = constant(HEALTHY) | {f"qkms_cross_site_calls_total{{{AT}}}": "0+5x200"}
    found["QkmsFrequentElections"] = constant(HEALTHY) | {f"qkms_raft_term{{{AT}}}": "1+1x200"}
    found["QkmsNodePausing"] = constant(HEALTHY | {f"qkms_raft_pause_seconds{{{AT}}}": 0.4})
    for alert, code in (("", "KEY_NOT_FOUND"), ("QkmsErrorsFrequent", "NO_QUORUM")):
        answers = {f'{calls}, code="OK"}}': "0+90x200", f'{calls}, code="{code}"}}': "0+10x200"}
        found[alert] = constant(HEALTHY) | answers
    abandoned = f'qkms_rpc_abandoned_total{{{AT}, method="KeyService/GetKey"}}'
    found["QkmsCallsExpire"] = found[""] | {abandoned: "0+30x200"}
    found[""][abandoned] = "0+2x200"
    witness = 'job="qkms", instance="node-3"'
    found[""] |= constant({f"qkms_witness{{{witness}}}": 1, f'qkms_health{{{witness}, check="write"}}': 0})
    found[""][f'qkms_rpc_requests_total{{{witness}, code="ROOT_NOT_READY"}}'] = "0+50x200"
    return found


@pytest.fixture
def promtool() -> str:
    found = shutil.which("promtool")
    if found is None:
        pytest.skip("promtool is missing; install it with `make test-tools`")
    return found


def require_firing(promtool, tmp_path, series, firing):
    case = {"interval": "1m", "input_series": series, "promql_expr_test": [firing]}
    tests = tmp_path / "tests.yml"  # JSON is YAML
    tests.write_text(json.dumps({"rule_files": [str(ALERTS)], "tests": [case]}))
    for command in (["check", "rules", str(ALERTS)], ["test", "rules", str(tests)]):
        done = subprocess.run([promtool, *command], capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr


def test_each_alert_fires_for_its_fault_alone(promtool: str, tmp_path: Path) -> None:
    alerts = re.findall(r"- alert: (\w+)", ALERTS.read_text())
    assert set(clusters()) == {"", *alerts}
    series = [
        {"series": name.replace('job="qkms"', f'job="qkms-{alert}"'), "values": values}
        for alert, cluster in clusters().items()
        for name, values in cluster.items()
    ]
    firing = {
        "expr": 'count by (job, alertname) (ALERTS{alertstate="firing"})',
        "eval_time": "3h",
        "exp_samples": [
            {"labels": '{job="qkms-QkmsClusterDown", alertname="QkmsNodeDown"}', "value": 2},
            *({"labels": f'{{job="qkms-{alert}", alertname="{alert}"}}', "value": 1} for alert in alerts),
        ],
    }
    require_firing(promtool, tmp_path, series, firing)


def test_ledgers_differ_if_their_revisions_do_at_one_log_index(promtool: str, tmp_path: Path) -> None:
    second_nodes = {
        "diverged": ("100+2x20", "49+1x20"),
        "behind": ("98+2x20", "49+1x20"),
        "level": ("100+2x20", "50+1x20"),
    }
    series = [
        {"series": f'qkms_{name}{{job="{job}", instance="node-{number}"}}', "values": values}
        for job, second in second_nodes.items()
        for number, node in enumerate((second_nodes["level"], second), 1)
        for name, values in zip(("raft_applied_index", "ledger_revision"), node, strict=True)
    ]
    firing = {
        "expr": 'count by (job) (ALERTS{alertstate="firing", alertname="QkmsTwoHistories"})',
        "eval_time": "15m",
        "exp_samples": [{"labels": '{job="diverged"}', "value": 1}],
    }
    require_firing(promtool, tmp_path, series, firing)


def test_each_principal_has_its_own_alerts_and_too_few_approvers_page(promtool: str, tmp_path: Path) -> None:
    findings = {
        'code="client-certificate-expiring", principal="a"': 13 * DAY_S,
        'code="client-certificate-expiring", principal="b"': 20 * DAY_S,
        'code="token-expiring", principal="vault"': 5 * DAY_S,
        'code="too-few-approvers"': 0,
    }
    series = [
        {"series": name, "values": f"{value}x70"}
        for labels, end_s in findings.items()
        for name, value in (
            (f'qkms_finding{{{AT}, {labels}, severity="warning"}}', 1),
            (f"qkms_peer_certificate_expiry_timestamp_seconds{{{AT}, {labels}}}", end_s),
        )
    ]
    firing = {
        "expr": 'count by (code, principal, severity) (ALERTS{alertstate="firing", code!=""})',
        "eval_time": "65m",
        "exp_samples": [
            {"labels": f'{{{labels}, severity="{severity}"}}', "value": 1}
            for labels, end_s in findings.items()
            for severity in ("warning", *["critical"] * (end_s < 14 * DAY_S))
        ],
    }
    require_firing(promtool, tmp_path, series, firing)


def test_without_a_schedule_a_backup_is_old_after_two_days(promtool: str, tmp_path: Path) -> None:
    ages = {"daily": "90000x30", "stopped": "180000x30", "never": "Inf " * 30}
    series = [
        {"series": f'qkms_backup_{name}_seconds{{job="{job}"}}', "values": values.strip()}
        for job, age in ages.items()
        for name, values in (("age", age), ("interval", "0x30"))
    ]
    firing = {
        "expr": 'count by (job) (ALERTS{alertstate="firing", alertname="QkmsBackupOld"})',
        "eval_time": "20m",
        "exp_samples": [{"labels": f'{{job="{job}"}}', "value": 1} for job in ("stopped", "never")],
    }
    require_firing(promtool, tmp_path, series, firing)


def test_a_disk_is_slow_if_many_of_its_syncs_are(promtool: str, tmp_path: Path) -> None:
    quick_and_all = {"often": ("0+80x9", "0+100x9"), "rarely": ("0+99x9", "0+100x9"), "once": ("0x9", "0x5 1x3")}
    series = [
        {"series": f'qkms_disk_sync_duration_seconds_{part}job="{job}", file="audit"}}', "values": values}
        for job, (quick, every) in quick_and_all.items()
        for part, values in (
            ('bucket{le="0.1", ', quick),
            ('bucket{le="1.0", ', every),
            ('bucket{le="+Inf", ', every),
            ("count{", every),
        )
    ]
    firing = {
        "expr": 'count by (job) (ALERTS{alertstate="firing", alertname="QkmsDiskSlow"})',
        "eval_time": "9m",
        "exp_samples": [{"labels": '{job="often"}', "value": 1}],
    }
    require_firing(promtool, tmp_path, series, firing)


def test_elections_count_from_the_first_scrape_but_not_at_a_node_that_returns(promtool, tmp_path):
    terms = {"restless": ("1+3x6", "1+3x6"), "returned": ("50x6", "1 50x5")}
    series = [
        {"series": f'qkms_raft_term{{job="{job}", instance="node-{number}"}}', "values": values}
        for job, nodes in terms.items()
        for number, values in enumerate(nodes, 1)
    ]
    firing = {
        "expr": 'count by (job) (ALERTS{alertstate="firing", alertname="QkmsFrequentElections"})',
        "eval_time": "6m",
        "exp_samples": [{"labels": '{job="restless"}', "value": 1}],
    }
    require_firing(promtool, tmp_path, series, firing)


def test_the_alerts_cover_the_catalogue(promtool: str, tmp_path: Path) -> None:
    text = ALERTS.read_text()
    assert {kind.alert for kind in CATALOGUE.values()} <= {
        ANY_ALERT,
        NO_ALERT,
        *re.findall(r"- alert: (\w+)", text),
    }
    general = {
        code for code, kind in CATALOGUE.items() if kind.alert == ANY_ALERT and kind.severity > Severity.HINT
    }
    own = re.findall(r'code!~"([a-z|-]+)"', text)[0].split("|")
    assert all(CATALOGUE[code].alert not in (ANY_ALERT, NO_ALERT) for code in own)
    series = [
        {
            "series": f'qkms_finding{{{AT}, code="{code}", severity="{CATALOGUE[code].severity.name.lower()}"}}',
            "values": "1x20",
        }
        for code in (*general, *own)
    ]
    firing = {
        "expr": 'count by (code) (ALERTS{alertstate="firing", alertname="QkmsWarning"})',
        "eval_time": "10m",
        "exp_samples": [{"labels": f'{{code="{code}"}}', "value": 1} for code in general],
    }
    require_firing(promtool, tmp_path, series, firing)


async def test_every_metric_exists(tmp_path: Path) -> None:
    used = {
        re.sub("_(bucket|sum|count)$", "", name)
        for path in (ALERTS, MONITORING / "dashboard.json")
        for name in re.findall(r"\b(?:qkms|process|python)_[a-z_]+\b", path.read_text())
    }
    metrics = MetricsSection(listen=f"127.0.0.1:{free_ports(1)[0]}")
    async with (
        local_node(tmp_path, metrics=metrics) as node,
        node.channel() as channel,
        httpx.AsyncClient(timeout=patient(5)) as client,
    ):
        await create_key(channel, "any")  # succeeds once there is a root, which has metrics of its own
        text = (await client.get(f"http://{metrics.listen}/metrics")).text
    known = set(re.findall(r"^# TYPE (\S+) ", text, re.MULTILINE))
    assert used
    assert used <= known, used - known


def test_the_dashboard_is_as_generated() -> None:
    script = ROOT / "scripts" / "generate_dashboard.py"
    done = subprocess.run([sys.executable, str(script), "--check"], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr


def test_every_runbook_names_a_command_and_a_section_that_exist() -> None:
    text = ALERTS.read_text()
    runbooks = re.findall(r'runbook: "(.+); (docs/\S+)#(\S+)"', text)
    assert len(runbooks) == text.count("- alert:")
    for command, page, anchor in runbooks:
        assert not unknown_in(command), command
        headings = re.findall(r"^#+ (.+)$", (ROOT / page).read_text(), re.MULTILINE)
        anchors = {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}
        assert anchor in anchors, f"{page}#{anchor}"
