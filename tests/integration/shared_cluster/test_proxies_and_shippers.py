"""The manual's configurations for syslog-ng, HAProxy and nginx, each through the failure that it must survive."""

import json
import re
import shutil
import socket
import ssl
import subprocess
from asyncio import to_thread
from contextlib import AsyncExitStack, ExitStack
from ipaddress import ip_address

import httpx
import pytest
from aiohttp import web
from cryptography import x509

from kmes.purchased_kme import STATUS, link_to
from kmes.vendor_pki import Vendor
from qkms_dev.cluster.network import HOST
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.process import Process
from qkms_dev.cluster.waits import NotYet, patient, wait_for
from qkms_node.service.root_epochs.voter import TRANSIENT
from qkms_qkd.errors import LinkError
from runbooks.documented_commands import ROOT

pytestmark = pytest.mark.slow

RECORDS = 15_000
"""More than the queue of syslog-ng holds."""


def read_block(page, language, replacements):
    [block] = re.findall(rf"```{language}\n(.*?)```", (ROOT / "docs" / page).read_text(), re.DOTALL)
    for shown, real in replacements.items():
        assert shown in block
        block = block.replace(shown, str(real))
    return block


def find(name):
    return shutil.which(name, path="/usr/sbin") or pytest.skip(f"{name} is missing: run `make test-tools` as root")


@pytest.fixture
def start(tmp_path):
    """Runs a program until the end of the test; waits until it listens at `port`."""
    with ExitStack() as cleanup:

        def run(name, *arguments, port=None):
            process = Process(name, [find(name), *map(str, arguments)], tmp_path / f"{name}.log")
            process.start()
            cleanup.callback(process.kill)

            def connect():
                with socket.socket() as probe:
                    if port and probe.connect_ex((HOST, port)):
                        raise NotYet("it does not listen")

            process.wait_ready(connect)

        yield run


def test_syslog_ng_delivers_every_record_after_an_outage_of_the_siem(start, tmp_path):
    [port] = free_ports(1)
    calls = tmp_path / "calls.jsonl"
    control = tmp_path / "ctl"
    calls.write_text("".join(json.dumps({"number": n, "method": "Encrypt"}) + "\n" for n in range(RECORDS)))
    siem = f'destination siem {{ network("{HOST}" port({port}) template("${{qkms.number}}\\n")); }};\n'
    block = read_block("operate/audit.md", "syslog-ng", {"/var/log/qkms/calls.jsonl": calls})
    (tmp_path / "conf").write_text(f"@version: 3.38\noptions {{ time-reopen(1); }};\n{siem}{block}")
    files = "--persist-file", tmp_path / "persist", "--pidfile", tmp_path / "pid", "--control", control
    start("syslog-ng", "--foreground", "--no-caps", "--cfgfile", tmp_path / "conf", *files)
    counts = [0]

    def require_stall():
        stats = subprocess.run([find("syslog-ng-ctl"), "stats", "-c", control], capture_output=True, text=True)
        found = re.search(r"^source;qkms;.*;processed;(\d+)", stats.stdout, re.MULTILINE)
        counts.append(int(found[1]) if found else 0)
        if not 0 < counts[-1] == counts[-2]:
            raise NotYet(stats.stdout + stats.stderr)

    wait_for("syslog-ng to read all that it will", require_stall, 30, poll_s=0.5)
    with socket.create_server((HOST, port)) as listener:
        listener.settimeout(patient(10))
        with listener.accept()[0] as connection, connection.makefile() as lines:
            connection.settimeout(patient(4))
            assert [int(lines.readline()) for _ in range(RECORDS)] == list(range(RECORDS))


@pytest.mark.cluster
def test_haproxy_avoids_a_sealed_and_a_dead_node(start, faces, healthy, new_key_id, tmp_path):
    [port] = free_ports(1)
    vault = faces["vault"]
    key = new_key_id()
    node = healthy.nodes[0]
    healthy.payments.create_key(key)
    addresses = {f"10.0.0.{n}:8200": url.removeprefix("https://") for n, url in enumerate(vault["addresses"], 1)}
    own = {"127.0.0.1:8300": f"{HOST}:{port}", "/etc/vault.d/qkms-ca.pem": vault["ca"]}
    (tmp_path / "conf").write_text(read_block("integrations/vault.md", "haproxy", addresses | own))
    start("haproxy", "-db", "-f", tmp_path / "conf", port=port)
    context = ssl.create_default_context(cafile=vault["ca"])

    def encrypt_in_turn():
        """Each call has a connection of its own, so every node in the rotation gets two."""
        for _ in range(6):
            with httpx.Client(verify=context, trust_env=False, timeout=patient(10)) as client:
                url = f"https://{HOST}:{port}/v1/transit/encrypt/{key}"
                headers = {"X-Vault-Token": vault["token"]}
                try:
                    client.post(url, headers=headers, json={"plaintext": "eA=="}).raise_for_status()
                except httpx.HTTPError as error:
                    raise NotYet(str(error)) from None

    wait_for("all nodes", encrypt_in_turn, 20)
    healthy.operator.seal(node)
    try:
        wait_for("the sealed node to leave the rotation", encrypt_in_turn, 20)
    finally:
        healthy.operator.unseal(node)
    healthy.cluster.member(node).kill()
    try:
        wait_for("the dead node to leave the rotation", encrypt_in_turn, 20)
    finally:
        healthy.cluster.start_members([node])


async def test_nginx_admits_only_nodes_to_a_kme_without_tls_and_outlasts_its_restart(start, tmp_path):
    (port, plain) = free_ports(2)
    vendor = Vendor(tmp_path / "vendor")
    callers = []
    device, sae = vendor.issue("KMS A", x509.IPAddress(ip_address(HOST))), vendor.issue("node-1")
    names = {"kms-a.pem": device.certificate, "kms-a.key": device.private_key, "sae-ca.pem": vendor.ca}
    replacements = {f"/etc/nginx/{name}": path for name, path in names.items()}
    replacements |= {"listen 443": f"listen {HOST}:{port}", "127.0.0.1:8080": f"{HOST}:{plain}"}
    folders = "".join(f"{kind}_temp_path .;" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    server = read_block("qkd/attach-kme.md", "nginx", replacements)
    main = "daemon off; master_process off; pid pid; events {}"
    (tmp_path / "conf").write_text(f"{main} http {{ access_log off; {folders} {server} }}")
    await to_thread(start, "nginx", "-p", tmp_path, "-e", "stderr", "-c", "conf", port=port)

    async def respond(request):
        callers.append(request.headers["X-SAE"])
        return web.json_response(STATUS)

    async def get(pair, path="/api/v1/keys/node-2/status"):
        context = ssl.create_default_context(cafile=vendor.ca)
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        if pair is not None:
            context.load_cert_chain(pair.certificate, pair.private_key)
        async with httpx.AsyncClient(verify=context, trust_env=False) as client:
            return (await client.get(f"https://{HOST}:{port}{path}", headers={"X-SAE": "CN=node-2"})).status_code

    async with AsyncExitStack() as cleanup:
        link = link_to(port, vendor.ca, sae)
        cleanup.push_async_callback(link.close)
        with pytest.raises(LinkError) as down:
            await link.status()
        assert down.value.code in TRANSIENT
        runner = web.ServerRunner(web.Server(respond, access_log=None))
        await runner.setup()
        cleanup.push_async_callback(runner.cleanup)
        await web.TCPSite(runner, HOST, plain).start()
        await link.status()
        other = Vendor(tmp_path / "other", "Other").issue("node-1")
        assert [await get(None), await get(other), await get(sae, "/admin"), await get(sae)] == [
            400,
            400,
            404,
            200,
        ]
    assert callers == ["CN=node-1"] * 2
