"""A node's links at a KME without our extensions, from node.toml to the RPC: telemetry, and errors of the KME."""

import asyncio
import re
import shutil
import ssl
import subprocess
import threading
import time
from contextlib import AsyncExitStack

import msgspec
import pytest
from aiohttp import web
from msgspec.structs import replace

from basics.sample_files import NODE_TOML
from kmes.certificates import TestAuthority
from kmes.scripted_kme import container, scripted_kme
from other_servers.other_programs import program
from qkd_rigs.learnt_links import learnt_links as learnt_links
from qkms.v1 import qkd_pb2
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.waits import patient
from qkms_node.api.convert import link_messages
from qkms_node.assembly.links import make_links
from qkms_node.config.fields import ConfigError
from qkms_node.config.node import load
from qkms_node.service.qkd.monitoring.history_file import FILE_NAME, History, decode_history
from qkms_node.service.qkd.monitoring.monitor import collect_metrics
from qkms_node.telemetry.files import earliest_expiry
from qkms_qkd.errors import LinkError
from qkms_qkd.http.client import MAX_RESPONSE_BYTES
from runbooks.documented_commands import ROOT

SINGLE = 'kme_id = "kme-1"\nkme_url = "https://127.0.0.1:9301"\n'
STATUS = {"key_size": 256, "stored_key_count": 900}
SECTION = "[[qkd.telemetry]]\n"
METRICS = """format = "prometheus"
qber = 'qber{link="a-b"}'
qber_unit = "percent"
key_rate = "rate"
key_rate_unit = "kbit/s"
state = "up"
up = [1]
"""


class Site:
    """A node with a scripted KME and a scripted exporter, which both require its certificate."""

    def __init__(self, folder, stack, kme, exporter):
        self.folder = folder
        self.stack = stack
        self.kme = kme
        self.exporter = exporter
        self.url = f'url = "https://127.0.0.1:{exporter.port}/metrics?secret"\n'
        self.source = SECTION + self.url + 'certificate = "node.pem"\nprivate_key = "node.key"\n' + METRICS
        kme.answers(STATUS | container(0))
        self.export(2)
        self.path = ""

    def load(self, settings, protocol="etsi014"):
        place = (
            'folder = "keys"'
            if protocol == "files"
            else f'kme_url = "https://127.0.0.1:{self.kme.port}{self.path}"'
        )
        qkd = f'kme_id = "kme-x"\nprotocol = "{protocol}"\n{place}\n{settings}\n'
        (self.folder / "node.toml").write_text(NODE_TOML.replace(SINGLE, qkd))
        return load(self.folder / "node.toml")

    async def start(self, settings, protocol="etsi014"):
        config = self.load(settings, protocol)
        config.node.data_dir.mkdir()
        self.links = make_links(config)
        self.stack.push_async_callback(self.links.close)
        self.links.follow("node-1", {"node-2": "sae-2"})
        await asyncio.gather(*self.links._tasks)
        return await self.poll()

    def export(self, qber, rest="rate 1.5\nup 1\n"):
        self.exporter.answers_raw(f'qber{{link="a-b"}} {qber}\n{rest}'.encode(), "text/plain", 200)

    async def poll(self, times=1):
        for _ in range(times):
            await self.links.poll()
        seen = self.links.last_statuses["node-2"]
        view = self.links.view("node-2")
        return link_messages.link("node-2", "a", "b", seen, self.links.problem("node-2"), view, view.raised)

    @property
    def alarms(self):
        return {(alarm.kind.name, alarm.severity.name) for alarm in self.links.monitor.raised}

    @property
    def metrics(self):
        return collect_metrics(self.links.monitor)[0]


@pytest.fixture
async def site(tmp_path):
    authority = TestAuthority(tmp_path / "pki")
    leaf = authority.issue("node", "node-1")
    for file, name in ((leaf.ca, "ca.pem"), (leaf.certificate, "node.pem"), (leaf.private_key, "node.key")):
        shutil.copy(file, tmp_path / name)
    (tmp_path / "keys/sae-2").mkdir(parents=True, mode=0o700)
    (tmp_path / "keys").chmod(0o700)
    async with AsyncExitStack() as stack:
        servers = [await stack.enter_async_context(scripted_kme(authority)) for _ in range(2)]
        yield Site(tmp_path, stack, *servers)


async def test_figures_that_nobody_reports_are_absent(site):
    link = await site.start("")
    assert link.state == qkd_pb2.LINK_UP
    assert not [name for name in ("reported_up", "qber", "skr", "max_key_count") if link.HasField(name)]
    assert {site.metrics.gauges[name] for name in ("up", "qber", "overloaded", "max_keys")} == {None}
    assert (await site.links.draw("node-2")).qber is None


@pytest.mark.parametrize("protocol", ["etsi014", "skip", "files"])
async def test_every_protocol_takes_figures_from_a_metric(site, protocol):
    site.kme.answers(STATUS | {"key": True, "remoteSystemID": ["*"]})
    link = await site.start(site.source, protocol)
    assert (link.qber, link.skr, link.reported_up) == (0.02, 1500, True)
    site.export(12, "rate 0\nup 0\n")
    assert "QBER_TOO_HIGH" in (await site.poll(2)).error
    assert site.alarms >= {("QBER_HIGH", "CRITICAL"), ("LINK_DOWN", "MAJOR")}


async def test_a_field_of_the_status_feeds_baseline_alarm_and_key(site):
    site.kme.answers(STATUS | container(0) | {"vendor": {"qber": 0.02}})
    await site.start(SECTION + 'qber = "/vendor/qber"')
    assert (await site.poll(4)).qber_baseline == pytest.approx(0.02)
    assert (await site.links.draw("node-2")).qber == 0.02
    site.kme.answers(STATUS | container(1) | {"vendor": {"qber": 0.04}})
    with pytest.raises(LinkError, match="QBER_RISE"):
        await site.links.draw("node-2")


async def test_a_url_with_the_standards_path_and_a_ca_in_der_are_accepted(site):
    ca = site.folder / "ca.cer"
    ca.write_bytes(ssl.PEM_cert_to_DER_cert((site.folder / "ca.pem").read_text()))
    site.path = "/api/v1/keys/"
    link = await site.start(f'ca = "ca.cer"\n{site.source}')
    assert (link.error, link.qber) == ("", 0.02)
    assert {path for _, path, _ in site.kme.asked} == {"/api/v1/keys/sae-2/status"}
    assert earliest_expiry(ca) == earliest_expiry(site.folder / "ca.pem") is not None


async def test_documents_are_searched_off_the_event_loop(site, monkeypatch):
    threads = set()
    monkeypatch.setattr(
        "qkms_qkd.telemetry.link.read_figure", lambda *_: threads.add(threading.get_ident()) or 0.02
    )
    await site.start(site.source)
    assert threads
    assert threading.get_ident() not in threads


async def hang(_):
    await asyncio.Event().wait()


@pytest.mark.parametrize(
    ("silence", "reason"),
    [
        (lambda site: site.exporter.answers({}, 503), "HTTP 503"),
        (lambda site: site.exporter.answers_raw(b"", "text/plain", 302, Location="/"), "HTTP 302"),
        (lambda site: site.exporter.answers(b"#" * (MAX_RESPONSE_BYTES + 1)), "over 1048576 bytes"),
        (lambda site: site.export("2 1000000"), "s old"),
        (lambda site: site.export("NaN"), "not a number"),
    ],
)
@pytest.mark.slow
async def test_a_silenced_source_raises_an_alarm_and_stops_keys(site, silence, reason):
    await site.start(site.source)
    silence(site)
    link = await site.poll()
    silent_s = time.time()
    assert reason in link.telemetry_error
    assert "secret" not in str(link)
    assert (link.state, link.HasField("qber"), site.metrics.gauges["qber"]) == (qkd_pb2.LINK_DOWN, False, None)
    assert site.alarms == {("TELEMETRY_LOST", "MAJOR")}
    with pytest.raises(LinkError, match="KEY_SUSPECT"):
        await site.links.collect("node-2", container(0)["keys"][0]["key_ID"])
    site.export(2)
    with pytest.raises(LinkError, match="QBER_UNKNOWN"):
        await site.links.draw("node-2")
    await site.poll(2)
    assert site.alarms == set()
    assert site.links.view("node-2").is_suspect(silent_s, silent_s)
    assert (await site.links.draw("node-2")).qber == 0.02


async def test_a_source_that_hangs_is_given_up(site):
    await site.start("timeout_ms = 1000\n" + site.source, "files")
    site.exporter.respond = hang
    assert "no response within 1 s" in (await site.poll()).telemetry_error


async def test_keys_used_without_telemetry_have_no_qber(site):
    await site.start(site.source + '[qkd.alarms]\non_telemetry_loss = "report"')
    site.exporter.answers({}, 500)
    assert (await site.links.draw("node-2")).qber is None
    assert site.alarms == {("TELEMETRY_LOST", "MAJOR")}


async def test_a_lost_key_rate_stops_no_keys(site):
    site.export(2, "up 1\n")
    link = await site.start(site.source)
    assert (link.state, link.qber, link.HasField("skr")) == (qkd_pb2.LINK_UP, 0.02, False)
    assert site.alarms == {("TELEMETRY_LOST", "MINOR")}


@pytest.mark.parametrize(
    ("sections", "qber", "error"),
    [
        (['qber = "/a"', 'peers = ["sae-2"]\nqber = "/b"'], 0.02, ""),
        (['qber = "/a"', 'peers = ["sae-3"]\nqber = "/b"'], 0.01, ""),
        (['qber = "/a"', 'peers = ["sae-2"]'], 0, ""),
        (['peers = ["node-2"]\nqber = "/a"'], 0, "no telemetry section applies to sae-2"),
    ],
)
async def test_each_peer_has_its_sections(site, sections, qber, error):
    site.kme.answers(STATUS | {"a": 0.01, "b": 0.02})
    link = await site.start("\n".join(SECTION + section for section in sections))
    assert link.qber == qber
    assert error in link.error if error else not link.error


async def test_a_replaced_token_is_sent(site):
    async def respond(request):
        status = 200 if request.headers["Authorization"] == "Bearer new" else 401
        return web.Response(text='qber{link="a-b"} 2', status=status)

    site.exporter.respond = respond
    (site.folder / "token").write_text("old\n")
    assert (
        "HTTP 401; check certificate and token_file"
        in (await site.start(site.source + 'token_file = "token"')).error
    )
    (site.folder / "token").write_text("new\n")
    assert (await site.poll()).qber == 0.02


async def test_the_source_must_have_the_configured_ca_and_identity(site):
    shutil.copy(TestAuthority(site.folder / "other").ca, site.folder / "exporter-ca.pem")
    link = await site.start(site.source + 'ca = "exporter-ca.pem"\nidentity = "cn:exporter"')
    assert "certificate" in link.telemetry_error
    assert "not for" not in link.telemetry_error
    shutil.copy(site.folder / "ca.pem", site.folder / "exporter-ca.pem")
    assert "not for cn:exporter" in (await site.poll()).telemetry_error


@pytest.mark.parametrize(
    ("section", "field"),
    [
        ("", r"\[0\]: needs qber"),
        ('qber = "status.qber"', "qber: is no JSON Pointer"),
        ('qber = "/q"\nformat = "prometheus"\nurl = "https://127.0.0.1"', "qber: is no metric"),
        ('qber = "q"\nformat = "prometheus"', "format: is not used without url"),
        ('qber = "/q"\nkey_rate_unit = "kbit/s"', "key_rate_unit: is not used"),
        ('qber = "/q"\nmax_age_ms = 5', "max_age_ms: is not used without time"),
        ('state = "/s"', "up: is required"),
        ('qber = "/q"\n' + SECTION + 'qber = "/r"', r"\[1\].qber: an earlier section"),
        ('qber = "/q"\nurl = "http://kms.invalid/"', "url: must start with https"),
        ('qber = "/q"\nurl = "https://127.0.0.1:99999/"', "url: is not"),
        ('qber = "/q"\nurl = "https://me:hunter2@127.0.0.1/"', "url: must not hold"),
        ('qber = "/q"\nurl = "http://127.0.0.1"\nca = "ca.pem"', "ca: is not used with http"),
        ('qber = "/q"\nurl = "https://127.0.0.1"\nca = "gone.pem"', "gone.pem"),
        ('qber = "/q"\nurl = "https://127.0.0.1"\ncertificate = "node.pem"', "set together"),
        ('qber = "/q"\nurl = "https://127.0.0.1"\ntoken_file = "node.key"', "token_file: .* one token"),
    ],
)
async def test_wrong_settings_are_refused(site, section, field):
    with pytest.raises(ConfigError, match=field) as caught:
        site.load(SECTION + section)
    assert "hunter2" not in str(caught.value)


@pytest.mark.parametrize(
    ("status", "code", "remedy"),
    [
        (400, "KME_REFUSED", "peer_ids"),
        (401, "KME_UNAUTHORIZED", "our certificate"),
        (503, "KME_BAD_ANSWER", "overloaded"),
    ],
)
async def test_a_kme_that_answers_is_not_unreachable(site, status, code, remedy):
    await site.start("")
    site.kme.answers({"message": "no"}, status)
    link = await site.poll(2)
    assert (link.state, link.error_code) == (qkd_pb2.KME_ERROR, code)
    [alarm] = link.alarms
    assert alarm.kind == qkd_pb2.ALARM_KME_ERROR
    assert f"HTTP {status}" in alarm.cause
    assert remedy in alarm.cause
    assert site.metrics.alarms.keys() == {"kme_error", "link_down"}
    site.kme.answers(STATUS)
    await site.poll(3)
    assert site.alarms == set()


async def test_a_kme_that_stops_answering_changes_its_alarm(site):
    site.kme.answers({}, 401)
    await site.start("")
    await site.links._links["node-2"].close()
    assert (await site.poll(5)).state == qkd_pb2.KME_UNREACHABLE
    assert site.alarms == {("KME_UNREACHABLE", "MAJOR")}


async def test_a_history_of_the_last_release_keeps_the_alarms_that_it_stored_apart(site):
    site.export(12, "")
    await site.start(site.source)
    history = decode_history((site.folder / "data" / FILE_NAME).read_bytes())
    assert history.steps == site.links.monitor.steps
    [(name, link)] = history.links.items()
    first, second = link.raised
    released = History(
        {name: replace(link, raised=[first])}, history.steps[1:], {name: [second]}, {0: history.steps[0]}
    )
    read = decode_history(msgspec.msgpack.encode(released))
    assert read.links == history.links
    assert read.steps == history.steps


SNMPD = """createUser qkms SHA-256 AUTH-PASSWORD AES PRIV-PASSWORD
rouser qkms priv
override .1.3.6.1.4.1.32473.1.1.0 integer 287
"""


@pytest.mark.slow
async def test_the_manuals_snmp_exporter_supplies_the_qber(site):
    page = (ROOT / "docs/qkd/attach-kme.md").read_text().partition("### Read the QBER over SNMP")[2]
    device_port, port = free_ports(2)
    page = page.replace("kms-a.example:161", f"127.0.0.1:{device_port}").replace(":9116", f":{port}")
    modules, source, *_ = re.findall(r"```\w+\n(.*?)```", page, re.DOTALL)
    [options] = re.findall(r"`(--config.file .*?)`", page)
    (site.folder / "snmp.yml").write_text(modules)
    (site.folder / "snmpd.conf").write_text(SNMPD)

    def start(path, arguments):
        state = {"SNMP_PERSISTENT_DIR": str(site.folder / "state"), "MIBS": ""}
        process = subprocess.Popen([program(path), *arguments.split()], cwd=site.folder, env=state)
        site.stack.enter_context(process)
        site.stack.callback(process.kill)
        return process

    device = start("/usr/sbin/snmpd", f"-f -Lo -I -smux -C -c snmpd.conf udp:127.0.0.1:{device_port}")
    start(str(ROOT / ".tools/bin/snmp_exporter"), options)
    link = await site.start(source)
    async with asyncio.timeout(patient(20)):
        while link.error or not link.qber:
            await asyncio.sleep(0.1)
            link = await site.poll()
    assert link.qber == pytest.approx(0.0287)
    device.kill()
    device.wait()
    assert "QBER_UNKNOWN" in (await site.poll()).error
