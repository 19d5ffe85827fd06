"""Rows for KMEs: their answers, requests and files. Also the files of chaos runs."""

import json
from pathlib import Path

import msgspec

from basics.sample_files import KME_TOML, NETWORK_TOML
from decoders.table import NO_TOML, Decoder, file, folder, text
from qkms_chaos.checking import audit, history
from qkms_chaos.faults import random_faults, schedule
from qkms_chaos.scenarios import saved
from qkms_dev.cluster import layout
from qkms_qkd import storage
from qkms_qkd.bb84.distillation.errors import BlockDiscarded
from qkms_qkd.bb84.distillation.messages import Parities
from qkms_qkd.bb84.distillation.messages import decode as bb84_decode
from qkms_qkd.bb84.distillation.messages import encode as bb84_encode
from qkms_qkd.conformance import checks
from qkms_qkd.conformance.runner import DeviationError
from qkms_qkd.errors import LinkError
from qkms_qkd.etsi014 import reading
from qkms_qkd.etsi014.messages import KeyIds, KeyRequest
from qkms_qkd.http import identity
from qkms_qkd.http.responses import HttpResponse
from qkms_qkd.keyfiles import reading as key_files
from qkms_qkd.kme.config.network_file import parse_network
from qkms_qkd.kme.config.settings import parse_settings
from qkms_qkd.kme.config.toml_files import SettingsError
from qkms_qkd.kme.faults import Faults, KmeFaults
from qkms_qkd.kme.messages.link import Assign, AssignResponse, Discard, Hello, HelloResponse, LinkReport, Offer
from qkms_qkd.kme.messages.relay import Claim, Probe, RouteState, Transfer, TransferResponse
from qkms_qkd.plan.file import parse_plan
from qkms_qkd.plan.report import evaluate_plan
from qkms_qkd.serving.parsing import MalformedBody, decode_body, refuse_repeated_fields
from qkms_qkd.skip import reading as skip_reading
from qkms_qkd.telemetry.documents import TelemetryError
from qkms_qkd.telemetry.figures import Layout, read_figure
from qkms_qkd.topology import is_topology, parse_topology
from qkms_qkd.topology.evaluation import evaluate_topology

PLAN = Path(__file__).resolve().parents[3] / "examples" / "network" / "plan.toml"
TOPOLOGY = PLAN.parents[1] / "topologies" / "chain.toml"

KEY_ID = "0d782086-1a5f-4d1b-8d5a-0c3a4d1c5b11"
PRISTINE = json.dumps(
    {"keys": [{"key_ID": KEY_ID, "key": "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA="}]}
).encode()
STATUS = {
    "source_KME_ID": "kme-1",
    "target_KME_ID": "kme-2",
    "master_SAE_ID": "node-1",
    "slave_SAE_ID": "node-2",
    "key_size": 256,
    "stored_key_count": 3,
    "max_key_count": 100,
    "max_key_per_request": 10,
    "max_key_size": 1024,
    "min_key_size": 64,
    "max_SAE_ID_count": 0,
}
REPORT = {"qber": 0.01, "skr_bps": 1.0, "discarded_blocks": 0, "faults": {}}
BODIES: dict[type[msgspec.Struct], dict[str, object]] = {
    KeyRequest: {"number": 1, "size": 256},
    KeyIds: {"key_IDs": [{"key_ID": KEY_ID}]},
    Faults: {},
    KmeFaults: {"slow_s": 0.5, "wrong_key": True, "redeliver": True, "exhausted": False, "clock_s": -2.0},
    Hello: {"incarnation": "i", "store_id": "s", "key_bits": 256, "known": [KEY_ID]},
    HelloResponse: {"known": [KEY_ID]},
    Offer: {
        "incarnation": "i",
        "report": REPORT,
        "keys": [{"key_id": KEY_ID, "seq": 1, "key": "AAAA", "age_s": 0.5}],
    },
    Assign: {
        "master": "a",
        "slave": "b",
        "size_bits": 256,
        "deliveries": [{"delivery_id": "d", "key_ids": ["k"]}],
    },
    AssignResponse: {"unknown": [], "busy": []},
    Discard: {"key_ids": ["k"]},
    LinkReport: REPORT,
    Claim: {"key_ids": ["k"]},
    Transfer: {
        "route": ["a", "b"],
        "master": "m",
        "slave": "s",
        "size_bits": 256,
        "share": 0,
        "shares": 1,
        "age_s": 0.5,
        "within_s": 1.5,
        "parts": [{"delivery_id": "d", "pads": ["k"], "sealed": "AAAA"}],
    },
    TransferResponse: {"age_s": 0.5, "failure": {"code": "LINK_DOWN", "link": ["a", "b"], "reason": "r"}},
    Probe: {"route": ["a", "b"], "within_s": 1.5},
    RouteState: {"stored": 1, "up": True, "qber": 0.5, "skr_bps": 1.5, "weakest": ["a", "b"]},
}
DEEP = b'{"a":' * 100_000


def _answer(raw: bytes) -> HttpResponse:
    return HttpResponse(200, "application/json", raw)


def _body(form: type[msgspec.Struct], sample: dict[str, object]) -> Decoder:
    return Decoder(
        f"body {form.__name__}",
        ("qkms_qkd.serving.parsing",),
        lambda raw: (decode_body(raw, form), refuse_repeated_fields(raw)),
        json.dumps(sample).encode(),
        (MalformedBody,),
        regressions=(DEEP, b'{"\xff":1}', b'{"size":' + b"9" * 5_000 + b"}"),
    )


HOME = folder("layout")
HISTORY = folder("history") / "history.jsonl"
RUN = {
    "scenario": "mixed", "seed": 1, "seconds": 5.0, "network": "netns",
    **dict.fromkeys(("begun", "healed", "agreed", "ended"), 1.0),
    "happened": [{"begin": 1.0, "end": 2.0, "text": "the network is whole"}], "breaches": [], "undecided": [],
}  # fmt: skip
RECORD = {
    **dict.fromkeys(("n", "revision"), 1),
    **dict.fromkeys(("principal", "method", "resource", "request_id"), "a"),
}
OPERATION = {"process": "p", "call": "get", "key": "k", "start": 0.5, "end": 0.75, "outcome": "ok"}
KEY_FILE = folder("kme") / "seal.key"

DECODERS = (
    Decoder(
        "message between Alice and Bob",
        ("qkms_qkd.bb84.distillation.messages",),
        bb84_decode,
        bb84_encode(Parities(3, 1, bytes(16))),
        (BlockDiscarded,),
        regressions=(b"\x91" * 100_000, b"\x81\xa4type\xa4\xff\xff\xff\xff"),
    ),
    Decoder(
        "014 keys",
        ("qkms_qkd.etsi014.reading",),
        lambda raw: reading.read_keys("kme", _answer(raw), 256),
        PRISTINE,
        (LinkError,),
        regressions=(DEEP,),
    ),
    Decoder(
        "014 status",
        ("qkms_qkd.etsi014.reading",),
        lambda raw: reading.read_status("kme", "node-2", _answer(raw)),
        json.dumps(STATUS).encode(),
        (LinkError,),
        regressions=(DEEP,),
    ),
    Decoder(
        "014 refusal",
        ("qkms_qkd.etsi014.reading",),
        lambda raw: reading.read_keys("kme", HttpResponse(400, "application/json", raw), 256),
        b'{"message": "size shall be a multiple of 8", "details": [{}]}',
        (LinkError,),
        refused=True,
        regressions=(DEEP,),
    ),
    Decoder(
        "SKIP key",
        ("qkms_qkd.skip.reading", "qkms_qkd.http.responses"),
        lambda raw: skip_reading.read_key("kme", _answer(raw), "ab" * 16, 256),
        json.dumps({"keyId": "ab" * 16, "key": "cd" * 32}).encode(),
        (LinkError,),
        regressions=(DEEP,),
    ),
    Decoder(
        "SKIP capabilities",
        ("qkms_qkd.skip.reading", "qkms_qkd.http.responses"),
        lambda raw: skip_reading.read_status("kme", "node-2", 256, _answer(raw)),
        b'{"entropy": true, "key": true, "algorithm": "QKD", "localSystemID": "n", "remoteSystemID": ["node-*"]}',
        (LinkError,),
        regressions=(DEEP,),
    ),
    Decoder(
        "telemetry in JSON",
        ("qkms_qkd.telemetry.documents", "qkms_qkd.telemetry.figures"),
        lambda raw: read_figure(Layout("json", {"qber": "/id=a/qber"}, time="/0/at"), "qber", raw, 0.0),
        b'[{"id": "a", "qber": "0.02", "at": "1970-01-01T00:00:01Z"}]',
        (TelemetryError,),
        regressions=(DEEP,),
    ),
    Decoder(
        "telemetry as a metric",
        ("qkms_qkd.telemetry.documents",),
        lambda raw: read_figure(Layout("prometheus", {"qber": 'q{link="a"}'}), "qber", raw, 0.0),
        b'# TYPE q gauge\nq{link="a",end="b"} 0.02 1000\nq{link="c"} NaN\n',
        (TelemetryError,),
        regressions=(b'q{link="a"} 0 ' + b"9" * 400,),
    ),
    Decoder(
        "key file",
        ("qkms_qkd.keyfiles.reading",),
        lambda raw: key_files.read_key("files", "key-1", raw, 256),
        json.dumps({"key_ID": "key-1", "key": "Ab" * 21 + "A="}).encode(),
        (LinkError,),
        regressions=(DEEP,),
    ),
    Decoder(
        "answer held against a conformance table",
        ("qkms_qkd.conformance.checks",),
        lambda raw: checks.from_base64(str(checks.json_object(_answer(raw)).get("key", "")), "key"),
        b'{"key": "AAAA"}',
        (DeviationError,),
        regressions=(DEEP,),
    ),
    Decoder(
        "hexadecimal held against a conformance table",
        ("qkms_qkd.conformance.checks",),
        text(lambda digits: checks.from_hex(digits, "key")),
        b"ab" * 32,
        (DeviationError,),
    ),
    *(_body(form, sample) for form, sample in BODIES.items()),
    Decoder(
        "SPIFFE name of a caller of a KME",
        ("qkms_qkd.http.identity",),
        text(lambda uri: identity.principal({"subjectAltName": (("URI", uri),)})),
        b"spiffe://qkms.dev/node/node-1",
    ),
    Decoder(
        "KME configuration",
        ("qkms_qkd.kme.config.settings", "qkms_qkd.kme.config.toml_files"),
        parse_settings,
        KME_TOML.encode(),
        (SettingsError,),
        regressions=NO_TOML,
    ),
    Decoder(
        "network of KMEs",
        ("qkms_qkd.kme.config.network_file", "qkms_qkd.kme.config.toml_files"),
        parse_network,
        NETWORK_TOML.encode(),
        (SettingsError,),
        regressions=NO_TOML,
    ),
    Decoder(
        "plan of a network",
        ("qkms_qkd.plan.file", "qkms_qkd.kme.config.toml_files"),
        lambda raw: evaluate_plan(parse_plan(raw)),
        PLAN.read_bytes(),
        (SettingsError,),
        regressions=NO_TOML,
    ),
    Decoder(
        "topology file",
        ("qkms_qkd.topology.reading",),
        lambda raw: (is_topology(raw), evaluate_topology(parse_topology(raw))),
        TOPOLOGY.read_bytes(),
        (SettingsError,),
        regressions=NO_TOML,
    ),
    Decoder(
        "sealed key of a KME",
        ("qkms_qkd.storage",),
        lambda raw: storage.WrappingKey(bytes(32)).unwrap(raw, b"context"),
        storage.WrappingKey(bytes(32)).wrap(b"key", b"context"),
        (storage.KeyWrapError,),
    ),
    Decoder(
        "seal key of a KME",
        ("qkms_qkd.storage",),
        file(KEY_FILE, lambda: storage.load_wrapping_key(KEY_FILE)),
        bytes(range(32)),
        (storage.KeyWrapError,),
    ),
    Decoder(
        "schedule of faults",
        ("qkms_chaos.faults.schedule",),
        schedule.decode,
        schedule.encode(random_faults.random_schedule(1, ["node-1", "node-2", "node-3"], 5.0, ["isolate"])),
        (ValueError,),
        regressions=(DEEP,),
    ),
    Decoder(
        "history of a run",
        ("qkms_chaos.checking.history",),
        file(HISTORY, lambda: history.read(HISTORY)),
        json.dumps(OPERATION).encode() + b"\n",
        (history.HistoryInvalid,),
        regressions=(DEEP + b"\n",),
    ),
    Decoder(
        "record of a run",
        ("qkms_chaos.scenarios.saved",),
        file(HOME / "run.json", lambda: saved.read_record(HOME / "run.json")),
        json.dumps(RUN).encode(),
        (saved.RunInvalid,),
        regressions=(DEEP,),
    ),
    Decoder(
        "record of the audit, in a history",
        ("qkms_chaos.checking.audit",),
        audit.read_entry.__wrapped__,  # without its cache
        json.dumps(RECORD).encode(),
        regressions=(DEEP,),
    ),
    Decoder(
        "record of a cluster",
        ("qkms_dev.cluster.layout",),
        file(HOME / "cluster.toml", lambda: layout.read_layout(HOME, HOME / "cluster.toml")),
        b'services = ["a"]\nspares = 0\n[[sites]]\nnode = "node-1"\nkme = "kme-1"\n'
        b"raft_port = 1\nrpc_port = 2\netsi014_port = 3\nlink_port = 4\nenrol_port = 5",
        (layout.LayoutError,),
        regressions=(*NO_TOML, b"services = 1\nsites = [1]", b"sites = 1"),
    ),
)
