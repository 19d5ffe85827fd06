"""The examples in Go and Node.js work as docs/develop/grpc.md shows, and protoc generates Java."""

import os
import re
import shutil
import socket
import subprocess
import time
import uuid
import zipfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path

import grpc
import pytest
from google.rpc import status_pb2

from networks.wiretap import X25519MLKEM768, Wiretap, negotiated_group
from qkms.addresses import split_address
from qkms.pki.development import DevelopmentPki, Identity
from qkms.v1 import key_pb2_grpc
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.waits import patient
from qkms_node.api.errors import DETAILS_KEY, rich_status, status_code
from qkms_node.errors import QkmsError

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

ROOT = Path(__file__).parents[3]
PREPARE, *BLOCKS = re.findall(r"```bash\n(.*?)```", (ROOT / "docs/develop/grpc.md").read_text(), re.DOTALL)
EXAMPLES = dict(zip(("go", "node"), BLOCKS, strict=True))
PATH = f"{os.environ['PATH']}:{ROOT / '.tools/bin'}"
PAST_THE_DEADLINE_S = 3600

# Services that copy the client, and make a call for each line of their input. That in Go ignores the line.
GO_SERVICE = """
func main() {
	connection, err := connect(strings.Split(os.Args[1], ","), os.Args[2], os.Args[3], os.Args[4])
	check(err)
	for line := ""; ; {
		_, err := fmt.Scanln(&line)
		check(err)
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		_, err = qkms.NewCryptoServiceClient(connection).RandomBytes(ctx, &qkms.RandomBytesRequest{Length: 1})
		cancel()
		fmt.Println(strings.ReplaceAll(fmt.Sprint(err), "<nil>", "ok"))
	}
}
"""
NODE_SERVICE = """
const cluster = new Cluster(process.argv[2].split(","), ...process.argv.slice(3));
for await (const line of (await import("node:readline")).createInterface({ input: process.stdin })) {
  const [service, method, request] = eval(line);
  console.log(await cluster.call(service, method, request, Date.now() + 60000).then(() => "ok", String));
}
"""


def require(*programs):
    if missing := [name for name in programs if not shutil.which(name, path=PATH)]:
        pytest.skip(f"needs {', '.join(missing)}: make test-tools")


def run(*command, folder=ROOT, status=0):
    environment = os.environ | {"PATH": PATH}
    done = subprocess.run(
        command, cwd=folder, env=environment, capture_output=True, text=True, timeout=patient(150)
    )
    assert done.returncode == status, done.stdout + done.stderr
    return done


class Example:
    """An example, built by the documented commands in a folder that looks like a checkout with `make up`."""

    def __init__(self, language, folder, world):
        self.language = language
        self._folder = folder
        made = shutil.ignore_patterns("node_modules", "bin", "qkms")
        shutil.copytree(ROOT / "examples" / language, folder / "examples" / language, ignore=made)
        (folder / "var").mkdir()
        (folder / "var/cluster").symlink_to(world.cluster.layout.folder)
        make = f'make() {{ command make -s -C "{ROOT}" -o .venv/.synced PROTOS="$PWD/build/protos" "$@"; }}\n'
        self.printed = run("bash", "-ec", make + PREPARE + EXAMPLES[language], folder=folder).stdout

    def run(self, *options, nodes=None, status=0):
        """Repeats the last documented command; later options replace earlier ones."""
        enter, *_, last = EXAMPLES[self.language].splitlines()
        script = f'{PREPARE.replace("make protos", "")}{enter}\n{last} "$@"'
        options += ("--nodes", ",".join(nodes)) if nodes else ()
        return run("bash", "-ec", script, "bash", *options, folder=self._folder, status=status)

    def build_service(self):
        """Builds a lasting program around the example's client, and returns its command."""
        folder = self._folder / "examples" / self.language
        if self.language == "go":
            source = (folder / "main.go").read_text().replace("func main()", "func example()")
            (folder / "bin/service.go").write_text(source + GO_SERVICE)
            run("go", "build", "-o", "bin/service", "bin/service.go", folder=folder)
            return [folder / "bin/service"]
        source, _ = (folder / "main.mjs").read_text().split("const names =")
        (folder / "service.mjs").write_text(source + NODE_SERVICE)
        return [shutil.which("node", path=PATH), folder / "service.mjs"]


@contextmanager
def serve(program, nodes, files):
    """Runs a service. Yields a function that has it make a call, and returns "ok" or the error."""

    def call(line='["CryptoService","RandomBytes",{length:1}]'):
        print(line, file=process.stdin, flush=True)
        return process.stdout.readline().strip()

    command = [*program, ",".join(nodes), files.ca, files.certificate, files.private_key]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield call
        finally:
            process.kill()


@pytest.fixture(scope="module", params=EXAMPLES)
def example(request, lasting, tmp_path_factory):
    require(*{"go": ("go", "protoc"), "node": ("node", "npm")}[request.param])
    lasting.cluster.start_members([one for one in lasting.nodes if not lasting.cluster.member(one).running])
    return Example(request.param, tmp_path_factory.mktemp(request.param), lasting)


class StandIn(key_pb2_grpc.KeyServiceServicer):
    """A server that fails every CreateKey with `error`, or without details; after `forward`, if there is one."""

    def __init__(self, error, forward):
        self.address = f"127.0.0.1:{free_ports(1)[0]}"
        self.request_ids = []
        self.error = error
        self._forward = forward

    def CreateKey(self, request, context):  # noqa: N802
        self.request_ids.append(request.request_id)
        if self._forward:
            self._forward(request)
        if self.error:
            context.set_trailing_metadata([(DETAILS_KEY, rich_status(self.error))])
        context.abort(status_code(self.error) if self.error else grpc.StatusCode.UNAVAILABLE, "failed")


@pytest.fixture
def stand_in(healthy):
    with ExitStack() as stack:

        def start(error=None, forward=None, identity=Identity("node", "stand-in"), host="127.0.0.1"):  # noqa: B008
            files = healthy.cluster.authority.issue(identity, addresses=(host,))
            pair = (files.private_key.read_bytes(), files.certificate.read_bytes())
            servicer = StandIn(error, forward)
            server = grpc.server(stack.enter_context(ThreadPoolExecutor()))
            key_pb2_grpc.add_KeyServiceServicer_to_server(servicer, server)
            credentials = grpc.ssl_server_credentials([pair], files.ca.read_bytes(), require_client_auth=True)
            server.add_secure_port(servicer.address, credentials)
            server.start()
            stack.callback(lambda: server.stop(0).wait())
            return servicer

        yield start


@pytest.fixture
def nodes(healthy):
    return [healthy.cluster.network.rpc(node) for node in healthy.nodes]


def test_the_documented_commands_work(example):
    assert example.printed.endswith(f"created keys/from-{example.language}, replayed: false\ndecrypted hello\n")


def test_a_service_loses_no_call_through_a_renewal(example, healthy, nodes, tmp_path):
    shutil.copytree(healthy.cluster.authority.certificate_path.parent, tmp_path / "pki")
    authority = DevelopmentPki(tmp_path / "pki")  # The other tests keep their files.
    payments = Identity("service", "payments")
    program = example.build_service()
    end = datetime.now(UTC) + timedelta(seconds=4 + patient(0.5))
    files = authority.issue(payments, not_after=end)
    with serve(program, nodes, files) as call:
        assert call() == "ok"
        files.private_key.write_text("")  # as if the client read it in the middle of a renewal
        renewal = datetime.now(UTC) + timedelta(seconds=1.1)
        while datetime.now(UTC) < renewal:
            assert call() == "ok"
        authority.issue(payments, not_after=end + timedelta(days=1))
        while datetime.now(UTC) < end + timedelta(seconds=0.2):
            assert call() == "ok"


@pytest.mark.parametrize("example", ["node"], indirect=True)
def test_node_sends_a_request_as_it_was_given_or_not_at_all(example, healthy, nodes, new_key_id):
    key = new_key_id()
    create = f'["KeyService","CreateKey",{{requestId:randomUUID(),keyId:"{key}",algorithm:"AES_256_GCM",%s}}]'
    encrypt = f'["CryptoService","Encrypt",{{name:"keys/{key}",%s}}]'
    refused = {
        create % "deletion_protection:true": "deletion_protection is not a field",
        create % 'deletionProtection:"false"': "deletionProtection must be true or false",
        create % 'requiredGrade:"pqc"': "requiredGrade must be one of",
        create % 'keyId:["a"]': "keyId must be a string",
        create % "maxStaleness:30": "maxStaleness must be a plain object",
        create % "maxStaleness:{seconds:1.5}": "seconds must be an integer",
        create % "maxStaleness:{seconds:5n}": "seconds must be an integer",
        encrypt % 'plaintext:"hunter2"': "plaintext must be a Buffer",
        encrypt % "plaintext:undefined": "plaintext must be a Buffer",
        encrypt % "plaintext:new Uint16Array([300])": "plaintext must be a Buffer",
        encrypt % "context:{tenant:undefined}": "context[tenant] must be a string",
        encrypt % r'context:{tenant:"\ud800"}': "context[tenant] must be a string",
        encrypt % 'context:new Map([["tenant","a"]])': "context must be a plain object",
        encrypt % "consistency:{revision:-1}": "revision must be an integer",
        encrypt % "consistency:{revision:2**53}": "revision must be an integer",
        '["CryptoService","RandomBytes",{length:2**32+1}]': "length must be an integer",
        '["CryptoService","Sign",{message:Buffer.of(1),digest:Buffer.of(2)}]': "exclude each other",
        '["CryptoService","Batch",{calls:[{encrypt:{plaintext:"hunter2"}}]}]': "calls[0].encrypt.plaintext must",
    }
    files = healthy.cluster.authority.issue(Identity("service", "payments"))
    with serve(example.build_service(), nodes, files) as call:
        for line, problem in refused.items():
            outcome = call(line)
            assert (problem in outcome, "hunter2" in outcome) == (True, False), f"{line}: {outcome}"
        assert call(create % 'deletionProtection:true,requiredGrade:"PQC",maxStaleness:{seconds:"30"}') == "ok"
        sound = 'plaintext:Uint8Array.of(1),context:Object.assign(Object.create(null),{a:"😀"}),consistency:null'
        assert call(encrypt % sound) == "ok"
    assert healthy.payments.get_key(key).deletion_protection


def test_no_ip_address_is_sent_as_the_server_name(example, nodes, new_key_id):
    """RFC 6066 forbids it, and so do current versions of Node.js."""
    with Wiretap(split_address(nodes[0])) as tap:
        example.run("--key", new_key_id(), nodes=[tap.address])
    assert split_address(tap.address)[0].encode() not in tap.recordings[0].from_client


def test_a_request_id_has_one_effect_while_the_first_node_is_stopped(example, healthy, nodes, new_key_id):
    healthy.cluster.member("node-1").kill()
    key = new_key_id()
    request_id = str(uuid.uuid4())
    for replayed in ("false", "true"):
        done = example.run("--key", key, "--request-id", request_id)
        assert done.stderr.startswith(f"retrying after {nodes[0]}")
        assert done.stdout.endswith("decrypted hello\n")
        # During an election, the first run may have to repeat its own request.
        repeated = replayed == "false" and re.search("OUTCOME_UNKNOWN|deadline.?exceeded", done.stderr, re.I)
        assert f"replayed: {replayed}" in done.stdout or repeated
    assert len(healthy.payments.list_versions(key)) == 1
    assert "KEY_EXISTS" in example.run("--key", key, status=1).stderr


def test_a_lost_response_is_retried_with_the_same_request_id(example, stand_in, nodes, channel_to, new_key_id):
    lossy = stand_in(forward=key_pb2_grpc.KeyServiceStub(channel_to("node-1")).CreateKey)
    assert "replayed: true" in example.run("--key", new_key_id(), nodes=[lossy.address, *nodes]).stdout


@pytest.mark.parametrize(
    ("first", "second", "status"),
    [
        ("OUTCOME_UNKNOWN", "PERMISSION_DENIED", 5),
        (None, "PERMISSION_DENIED", 5),
        ("OUTCOME_UNKNOWN", "NO_QUORUM", 5),
        ("OUTCOME_UNKNOWN", "KEY_EXISTS", 5),
        ("NO_QUORUM", "PERMISSION_DENIED", 1),
    ],
)
def test_a_refusal_does_not_settle_an_unknown_outcome(first, second, status, example, stand_in):
    delays = {"NO_QUORUM": PAST_THE_DEADLINE_S}
    servers = [stand_in(code and QkmsError(code, "failed", delays.get(code))) for code in (first, second)]
    done = example.run(nodes=[one.address for one in servers], status=status)
    [request_id] = {*servers[0].request_ids, *servers[1].request_ids}
    assert (request_id in done.stderr) == (status == 5)


def test_without_a_connection_the_outcome_is_known(example):
    example.run("--timeout", "1", nodes=[f"127.0.0.1:{free_ports(1)[0]}"], status=1)


def test_without_a_handshake_the_outcome_is_known(example):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        example.run("--timeout", "1", nodes=[f"127.0.0.1:{silent.getsockname()[1]}"], status=1)


def test_the_leader_is_tried_next_if_its_address_is_known(example, stand_in):
    skipped, foreign = stand_in(), stand_in()
    last = stand_in(QkmsError("KEY_EXISTS", "failed"))
    leader = stand_in(QkmsError("NO_QUORUM", "failed", 0.1, leader_address=foreign.address))
    first = stand_in(QkmsError("NO_QUORUM", "failed", 0.1, leader_address=leader.address))
    example.run(nodes=[one.address for one in (first, last, leader, skipped)], status=1)
    assert [len(one.request_ids) for one in (first, leader, last, skipped, foreign)] == [1, 1, 1, 0, 0]


def test_retries_wait_for_the_retry_delay(example, stand_in):
    arrivals = []

    def arrive(_):
        arrivals.append(time.monotonic())
        limited.error = QkmsError("RATE_LIMITED", "failed", 1 if len(arrivals) == 1 else PAST_THE_DEADLINE_S)

    limited = stand_in(forward=arrive)
    assert "RATE_LIMITED" in example.run(nodes=[limited.address], status=1).stderr
    first, second = arrivals
    assert second - first >= 1


def test_nothing_is_sent_to_a_kme_or_to_the_node_of_another_host(example, stand_in, nodes, new_key_id):
    kme = stand_in(identity=Identity("kme", "stand-in"))
    elsewhere = stand_in(identity=Identity("node", "elsewhere"), host="127.0.0.2")
    done = example.run("--key", new_key_id(), nodes=[kme.address, elsewhere.address, *nodes])
    assert "the server is not a node" in done.stderr
    assert kme.request_ids == elsewhere.request_ids == []


def test_tls_is_hybrid(example, nodes, new_key_id):
    with Wiretap(split_address(nodes[0])) as tap:
        example.run("--key", new_key_id(), nodes=[tap.address])
    assert negotiated_group(tap.recordings[0].from_server) == X25519MLKEM768


def test_the_wheel_generates_a_java_class_per_message(tmp_path):
    require("protoc")
    run(shutil.which("uv", path=PATH), "build", "--wheel", "--out-dir", tmp_path)
    with zipfile.ZipFile(next(tmp_path.glob("*.whl"))) as wheel:
        wheel.extractall(tmp_path)
    sources = [path.relative_to(tmp_path) for path in tmp_path.glob("qkms/*/*.proto")]
    assert len(sources) == len(list(ROOT.glob("proto/qkms/*/*.proto")))
    (tmp_path / "java").mkdir()
    common = Path(status_pb2.__file__).parents[2]
    run("protoc", "-I.", f"-I{common}", "--java_out=java", *sources, folder=tmp_path)
    assert (tmp_path / "java/qkms/v1/EncryptRequest.java").exists()
