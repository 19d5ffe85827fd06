"""Like items of a batch run in one pass, and still get the result and audit record of a single call."""

import asyncio
import base64
import errno
import json
import random
from collections import Counter
from dataclasses import replace
from functools import partial
from types import SimpleNamespace
from unittest.mock import patch

import pytest
from msgspec import structs

from basics.eventually import eventually
from one_node.local_node import BOB
from protocols.frontend_node import frontend_node
from qkms.batchable import BY_FIELD
from qkms.crypto.ciphertext import Cipher
from qkms.v1 import common_pb2, crypto_pb2_grpc
from qkms.v1 import crypto_pb2 as pb
from qkms_client import RateLimit, Rule, batch
from qkms_node.access.guard import Guard
from qkms_node.api import turns
from qkms_node.api.batch import Batch
from qkms_node.api.caller import Caller
from qkms_node.api.reporting import Reporter
from qkms_node.audit import refusals
from qkms_node.audit.chain_files import ChainFiles
from qkms_node.config import sections
from qkms_node.errors import InvalidField, QkmsError, Unidentified

pytestmark = [pytest.mark.node, pytest.mark.slow]

CALLER = Caller("rpc", BOB.uri)
RULES = [
    Rule(("crypto.*",), keys=("open", "mac", "missing", "signing")),
    Rule(("crypto.*",), keys=("own",), own_keys=True, creators=("*/alice",)),
    Rule(("crypto.encrypt",), keys=("bound",), context_keys=("tenant",)),
    Rule(("crypto.*",), keys=("limited",), rate_limit=RateLimit(per_minute=1, burst=3)),
]


@pytest.fixture
async def node(tmp_path, monkeypatch):
    monkeypatch.setattr(turns, "TURN_S", 3600.0)  # a batch runs in one step
    async with frontend_node(
        tmp_path, (sections.Rule(principals=("*/alice",), actions=("*",), keys=("*",)),)
    ) as started:
        for key in ("open", "bound", "own", "limited", "denied"):
            await started.admin.create_key(key)
        await started.admin.create_key("mac", algorithm="HMAC_SHA256")
        await started.admin.create_key("signing", algorithm="ED25519")
        await started.admin.create_policy("bob", RULES)
        await started.admin.create_role("bob", principals=[BOB.uri], policies=["bob"])
        started.api = started.node.node._listeners.api
        yield started


def encrypt(node, key, error=None, **context):
    return node.api.crypto.Encrypt, pb.EncryptRequest(name=f"keys/{key}", context=context), error


async def run(node, items, caller=CALLER):
    results = await node.api.pipeline.run_batch(Batch(caller, items))
    return [getattr(result, "code", "OK") for result in results]


def after_first_item(monkeypatch, change):
    pending = [change]
    write = Cipher.encrypt

    def encrypt_and_change(*arguments):
        ciphertext = write(*arguments)
        if pending:
            pending.pop()()
        return ciphertext

    monkeypatch.setattr(Cipher, "encrypt", encrypt_and_change)


KEYS = "open", "bound", "own", "denied", "missing", "mac"
CONTEXTS = {}, {"tenant": "a"}, {"tenant": "b"}, {"tenant": "a", "other": "b"}, {"context": "YQ=="}


def draw_runs(dice, choices, count):
    """Each item differs from the one before in few fields, or none, so that runs form and end in every way."""
    item = {name: dice.choice(values) for name, values in choices.items()}
    for _ in range(count):
        item = {n: dice.choice(choices[n]) if dice.random() < 0.07 else value for n, value in item.items()}
        yield SimpleNamespace(**item, data=dice.randbytes(3), is_bad=dice.random() < 0.1)


async def make_ciphertexts(node):
    """By key, version and the number of the context."""
    made = {}
    for version in (1, 2):
        for key in ("open", "bound", "own"):
            for number, context in enumerate(CONTEXTS):
                made[key, version, number] = (await node.admin.encrypt(key, b"old", context=context)).ciphertext
            if version == 1:
                await node.admin.rotate_key(key)
    return made


async def observe(node, send):
    """What `send` returns, and the audit records and counts that it causes. Their order is not promised."""
    reporter = node.api.pipeline._reporter
    before = len(node.records())
    counts = Counter()

    def count(method, code, _, seconds):
        if method.startswith("CryptoService/") and method != "CryptoService/Batch":
            counts[code] += len(seconds)

    with patch.object(reporter._metrics, "calls_ended", count):
        results = await send()
    records = [
        {**each, "n": 0, "time_ms": 0, "revision": 0, "h": "", "address": ""} for each in node.records()[before:]
    ]
    records = sorted(json.dumps(each) for each in records if each["method"] != "CryptoService/Batch")

    async def is_idle():  # the SDK of `node.admin` may be asking for the members
        return reporter.in_flight == 0 or None

    await eventually(is_idle)
    return results, records, counts


@pytest.fixture
def followers(monkeypatch):
    """Counts the items that joined a run, by method."""
    counts = Counter()
    report = Reporter.report

    def count(reporter, calls):
        for each in calls:
            counts[each.operation.name.partition("/")[2]] += len(each.later_requests)
        report(reporter, calls)

    monkeypatch.setattr(Reporter, "report", count)
    monkeypatch.setattr(refusals, "ONE_BY_ONE", 10_000)
    return counts


async def test_random_batches_have_the_results_and_records_of_single_calls(node, followers):
    made = await make_ciphertexts(node)
    stub = crypto_pb2_grpc.CryptoServiceStub(node.rpc)
    tag = (await stub.Mac(pb.MacRequest(name="keys/mac", data=b"x"))).mac
    signature = (await stub.Sign(pb.SignRequest(name="keys/signing", message=b"x"))).signature

    def build(item):
        name = f"keys/{item.key}"
        context = CONTEXTS[item.context]
        ciphertext = made.get((item.key, item.version, item.context), b"") + b"!" * item.is_bad
        bound = {"name": name, "context": {"": "x"} if item.is_bad and item.field != "decrypt" else context}
        of_mac = "keys/mac" if item.context else name
        mac = tag[item.is_bad :]
        of_signer = {"name": "keys/signing" if item.context else name, "version": item.version}
        message = {} if item.is_bad else {"message": item.data if item.data[0] % 2 else b"x"}
        return item.field, {
            "encrypt": pb.EncryptRequest(**bound, plaintext=item.data, correlation_id=item.id),
            "decrypt": pb.DecryptRequest(**bound, ciphertext=ciphertext, correlation_id=item.id),
            "rewrap": pb.RewrapRequest(name=name, context=context, ciphertext=ciphertext),
            "generate_data_key": pb.GenerateDataKeyRequest(**bound),
            "derive_key": pb.DeriveKeyRequest(**bound, version=item.version, length=16 * len(item.id)),
            "mac": pb.MacRequest(name=of_mac, data=item.data, all_versions=item.is_bad),
            "verify_mac": pb.VerifyMacRequest(name=of_mac, version=item.version, data=b"x", mac=mac),
            "sign": pb.SignRequest(**of_signer, **message),
            "verify": pb.VerifyRequest(**of_signer, **message, signature=signature),
        }[item.field]

    async def describe(request, answer):
        """Without what is random, but with what it decrypts to."""
        if answer.HasField("status"):
            return answer.status.code, answer.status.message
        response = getattr(answer, answer.WhichOneof("answer"))
        level = response.header.consistency
        response.ClearField("header")
        if ciphertext := getattr(response, "ciphertext", b""):
            opened = await node.admin.decrypt(request.name[5:], ciphertext, context=dict(request.context))
            response.ciphertext = opened.plaintext
            if isinstance(response, pb.GenerateDataKeyResponse):
                assert response.plaintext == opened.plaintext
                response.plaintext = response.ciphertext = b""
        return level, response

    methods = {
        "Encrypt",
        "Decrypt",
        "Rewrap",
        "GenerateDataKey",
        "DeriveKey",
        "Mac",
        "VerifyMac",
        "Sign",
        "Verify",
    }
    choices = {
        "field": [field for field, batched in BY_FIELD.items() if batched.method in methods],
        "key": ["open", "open", "bound", *KEYS],
        "context": range(len(CONTEXTS)),
        "version": [1, 1, 2],
        "id": ["", "a", "b"],
    }
    for seed in range(5):
        dice = random.Random(seed)
        items = [build(item) for _ in range(10) for item in draw_runs(dice, choices, 20)]

        async def send(size, items=items):
            answers = []
            for at in range(0, len(items), size):
                calls = [pb.CryptoCall(**{field: request}) for field, request in items[at : at + size]]
                answers += (await stub.Batch(pb.BatchRequest(calls=calls))).answers
            return answers

        seen = []
        for size in (1, 200):
            answers, records, counts = await observe(node, partial(send, size))
            described = [await describe(item[1], answer) for item, answer in zip(items, answers, strict=True)]
            assert len(records) == counts.total() == 200
            seen.append((described, records, counts))
        require_equal(*seen)
    assert set(+followers) == methods


@pytest.mark.parametrize("path", ["encrypt", "decrypt", "rewrap", "hmac"])
async def test_random_batches_of_vaults_api_have_the_results_and_records_of_single_items(node, followers, path):
    made = await make_ciphertexts(node)

    def build(item):
        context = CONTEXTS[item.context].get("context", "")
        ciphertext = encode(made["open", item.version, item.context] + b"!" * item.is_bad)
        if path == "hmac":
            return {"input": "?" if item.is_bad else encode(item.data)}
        if path == "encrypt":
            plaintext = "?" if item.is_bad else encode(item.data)
            return {"plaintext": plaintext, "context": context, "key_version": item.target}
        target = {"key_version": item.target} if path == "rewrap" else {}
        return {"ciphertext": f"vault:v{item.version}:{ciphertext}", "context": context, **target}

    choices = {"context": [0, 4], "version": [1, 2], "target": [0, 0, 1, 2, 3]}
    items = [build(item) for item in draw_runs(random.Random(path), choices, 120)]

    async def send(size):
        results = []
        for at in range(0, len(items), size):
            response = await node.vault(f"transit/{path}/open", batch_input=items[at : at + size])
            results += response.json()["data"]["batch_results"]
        return results

    seen = []
    for size in (1, 120):
        results, *rest = await observe(node, partial(send, size))
        for item, result in zip(items, results, strict=True):
            if "ciphertext" in result:
                opened = await node.transit(
                    "decrypt/open", ciphertext=result["ciphertext"], context=item["context"]
                )
                result["ciphertext"] = opened["plaintext"]
        seen.append((results, *rest))
    require_equal(*seen)
    assert followers.total() > 20


def require_equal(alone, batched):
    """Item by item: pytest takes minutes to show how two long lists differ."""
    for first, second in zip(alone[0] + alone[1], batched[0] + batched[1], strict=True):
        assert first == second
    assert alone[2] == batched[2]


def encode(data):
    return base64.b64encode(data).decode()


async def test_alike_items_ask_the_guard_once_and_have_a_record_each(node, monkeypatch):
    asked = []
    require = Guard.require
    monkeypatch.setattr(Guard, "require", lambda *call: asked.append(call[1]) or require(*call))
    assert await run(node, [encrypt(node, "bound", tenant=str(n)) for n in range(20)]) == ["OK"] * 20
    assert asked.count(BOB.uri) == 1
    records = [record for record in node.records() if record.get("resource") == "keys/bound"][-20:]
    assert [(each["context_keys"], each["decisions"][0][:3]) for each in records] == [
        (["tenant"], ["crypto.encrypt", "bound", True])
    ] * 20


async def test_items_that_take_turns_join_the_run_of_their_kind(node, monkeypatch):
    asked = []
    require = Guard.require
    monkeypatch.setattr(Guard, "require", lambda *call: asked.append(call[1]) or require(*call))
    keys = ["open", "bound", "bound"] * 5
    assert await run(node, [encrypt(node, key, tenant="a") for key in keys]) == ["OK"] * 15
    assert asked.count(BOB.uri) == 2
    records = [record for record in node.records() if record["method"] == "CryptoService/Encrypt"]
    recorded = [(each["resource"][5:], each["decisions"][0][1]) for each in records]
    assert recorded == [("open", "open")] * 5 + [("bound", "bound")] * 10


async def test_each_item_counts_against_a_rate_limit(node):
    assert Counter(await run(node, [encrypt(node, "limited") for _ in range(8)])) == {"OK": 3, "RATE_LIMITED": 5}


async def test_a_change_of_the_ledger_reaches_the_next_item(node, monkeypatch):
    store = node.node.node.base.store

    def disable():
        with store.view() as state:
            state.keys["open"] = structs.replace(state.keys["open"], disabled=True)
            store._applied += 1

    after_first_item(monkeypatch, disable)
    assert await run(node, [encrypt(node, "open") for _ in range(3)]) == ["OK", "KEY_DISABLED", "KEY_DISABLED"]


async def test_nothing_is_shared_across_a_suspension(node, monkeypatch):
    caller = replace(CALLER)
    monkeypatch.setattr(turns.Turns, "is_over", lambda _: True)
    after_first_item(monkeypatch, lambda: object.__setattr__(caller, "expires_s", 0.0))
    assert await run(node, [encrypt(node, "open")] * 2, caller) == ["OK", "PERMISSION_DENIED"]


async def test_an_item_that_was_refused_when_it_was_decoded_does_not_run(node):
    items = [encrypt(node, "open", error) for error in (None, InvalidField("plaintext", "is missing"), None)]
    assert await run(node, items) == ["OK", "INVALID_FIELD", "OK"]


async def test_no_item_of_a_run_is_answered_without_its_audit_record(node, monkeypatch):
    def fail(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(ChainFiles, "write", fail)
    assert await run(node, [encrypt(node, "open")] * 5) == ["AUDIT_UNAVAILABLE"] * 5


async def test_every_field_is_either_part_of_the_kind_or_read_from_each_request(node):
    """A new field must not silently get the value of a run's first request."""
    of_each = {"plaintext", "additional_authenticated_data", "data", "mac", "without_plaintext", "correlation_id"}
    values = {
        "name": "a",
        "context": {"a": "b"},
        "consistency": {"level": 1},
        "ciphertext": b"\1" * 99,
        "all_versions": True,
        "parameters": {"salt_length": 1},
    }
    operations = [each for each in node.api.crypto.list_operations() if each.kind]
    assert operations
    for operation in operations:
        request = getattr(pb, f"{operation.name.partition('/')[2]}Request")
        is_signature = request in (pb.SignRequest, pb.VerifyRequest)
        of_signature = {"message", "digest", "context", "encoding", "signature"} if is_signature else set()
        for name in set(request.DESCRIPTOR.fields_by_name) - of_each - of_signature:
            assert operation.kind(request(**{name: values.get(name, 1)})) != operation.kind(request()), name


async def test_no_later_item_of_a_run_escapes_a_limit(node):
    excess = [
        {"plaintext": bytes(65_537)},
        {"additional_authenticated_data": bytes(65_537)},
        {"context": dict.fromkeys(map(str, range(33)), "")},
    ]
    for fields in excess:
        large = node.api.crypto.Encrypt, pb.EncryptRequest(name="keys/open", **fields), None
        [alone] = await run(node, [large])
        assert alone != "OK"
        assert await run(node, [encrypt(node, "open"), large, encrypt(node, "open")]) == ["OK", alone, "OK"]


@pytest.mark.parametrize(("algorithm", "joined"), [("ECDSA_P256_SHA256", 3), ("ECDSA_P384_SHA384", 0)])
async def test_each_message_of_a_batch_is_signed_as_it_asks(node, followers, algorithm, joined):
    await node.admin.create_key("ecdsa", algorithm=algorithm)
    asked = [(bytes([number]), bool(number % 2)) for number in range(4)]
    results = await node.admin.batch([batch.sign("ecdsa", message, p1363=raw) for message, raw in asked])
    assert followers["Sign"] == joined
    checks = [
        batch.verify("ecdsa", message + tail, signed, p1363=raw)
        for (message, raw), signed in zip(asked, results, strict=True)
        for tail in (b"", b"forged")
    ]
    assert [bool(each) for each in await node.admin.batch(checks)] == [True, False] * 4
    assert followers["Verify"] == (7 if joined else 0)


async def test_a_batch_of_signatures_has_the_results_and_records_of_single_items(node, followers):
    await node.admin.update_policy("bob", [Rule(("*",), keys=("*",))])
    await node.transit("keys/derived", type="ed25519", derived=True)
    items = [{"input": encode(bytes([number])), "context": encode(b"c" * (number % 4))} for number in range(1, 9)]

    async def send(size):
        results = []
        for at in range(0, len(items), size):
            response = await node.vault("transit/sign/derived", batch_input=items[at : at + size])
            results += response.json()["data"]["batch_results"]
        return results

    require_equal(await observe(node, partial(send, 1)), await observe(node, partial(send, len(items))))
    assert followers["Sign"] == 4

    signed = [
        {**item, "signature": made.get("signature")} for item, made in zip(items, await send(8), strict=True)
    ]
    signed = [each for each in signed if each["signature"]]
    signed[2]["context"] = signed[0]["context"]
    checked = await node.transit("verify/derived", batch_input=signed)
    assert [each["valid"] for each in checked["batch_results"]] == [True, True, False, True, True, True]
    assert followers["Verify"] == 5


async def test_each_rsa_ciphertext_of_a_batch_gets_its_own_plaintext(node):
    await node.admin.update_policy("bob", [Rule(("*",), keys=("*",))])
    await node.transit("keys/rsa", type="rsa-2048")
    texts = [encode(bytes([number])) for number in range(3)]
    made = await node.transit("encrypt/rsa", batch_input=[{"plaintext": text} for text in texts])
    opened = await node.transit("decrypt/rsa", batch_input=made["batch_results"])
    assert [each["plaintext"] for each in opened["batch_results"]] == texts


async def test_a_batch_and_its_items_share_one_write_and_fail_together(node, monkeypatch):
    written = []

    def fail(_, lines, head):
        written.append([json.loads(line)["method"].partition("/")[2] for line in lines])
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(ChainFiles, "write", fail)
    request = pb.BatchRequest(calls=[{"encrypt": {"name": "keys/open"}}] * 3)
    with pytest.raises(QkmsError, match="cannot write its audit log"):
        await node.api.pipeline.call(CALLER, node.api.batches.Batch, request)
    assert written[0] == ["Encrypt"] * 3 + ["Batch"]


@pytest.mark.parametrize("turns_before", [0, 5])
async def test_the_served_items_of_a_cancelled_batch_are_audited(node, monkeypatch, turns_before):
    served = asyncio.Event()
    after_first_item(monkeypatch, served.set)
    waiting = {"name": "keys/open", "consistency": {"level": common_pb2.AT_LEAST, "revision": 10**7}}
    request = pb.BatchRequest(calls=[{"encrypt": {"name": "keys/open"}}] * 2 + [{"encrypt": waiting}])
    task = asyncio.create_task(node.api.pipeline.call(CALLER, node.api.batches.Batch, request))
    await served.wait()
    for _ in range(turns_before):
        await asyncio.sleep(0)
    task.cancel()

    async def are_audited():
        codes = Counter(each["code"] for each in node.records() if each["method"].startswith("CryptoService/"))
        return codes == {"OK": 2, "CANCELLED": 2} or None

    await eventually(are_audited)


async def test_a_revoked_certificate_stops_a_running_batch(node, monkeypatch):
    """The ledger applies commands on another thread, so one may arrive between any two items."""
    store = node.node.node.base.store
    revoked = []

    def revoke():
        revoked.append(True)
        store._applied += 1

    def require_valid(_):
        if revoked:
            raise Unidentified("the certificate is revoked")

    monkeypatch.setattr(node.api.pipeline._revocations, "require_valid", require_valid)
    after_first_item(monkeypatch, revoke)
    assert await run(node, [encrypt(node, "open") for _ in range(4)]) == ["OK"] + ["PERMISSION_DENIED"] * 3
