"""Like items of a batch run in one pass and share an audit record, but each gets the result of a single call."""

import asyncio
import base64
import errno
import json
import random
from collections import Counter
from copy import copy
from dataclasses import replace
from functools import partial
from types import SimpleNamespace
from unittest.mock import patch

import pytest
from google.protobuf import json_format
from msgspec import structs

from basics.eventually import eventually
from one_node.local_node import BOB
from protocols.frontend_node import frontend_node
from qkms.batchable import BY_FIELD, LISTED
from qkms.crypto.ciphertext import Cipher
from qkms.v1 import common_pb2, crypto_pb2_grpc
from qkms.v1 import crypto_pb2 as pb
from qkms_client import RateLimit, Rule, batch
from qkms_node.access.guard import Guard
from qkms_node.api import turns
from qkms_node.api.batch import Batch
from qkms_node.api.call import Call
from qkms_node.api.caller import Caller
from qkms_node.api.reporting import Reporter
from qkms_node.audit import refusals
from qkms_node.audit.chain_files import ChainFiles
from qkms_node.config import sections
from qkms_node.errors import InvalidField, QkmsError, Unidentified
from real_clusters.released import ROOT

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


def encrypt(node, key, count=1, **lists):
    """Returns the items of one ListedCall."""
    listed = {"call": {"encrypt": {"name": f"keys/{key}"}}, "count": count, "lists": lists}
    return node.api.batches._read_items(pb.CryptoCall(listed=listed))[1]


def list_like(items):
    """Packs pairs of a field and a request into ListedCalls, and returns the positions of each call's items."""
    calls = {}
    for position, (field, request) in enumerate(items):
        common = copy(request)
        names = {*LISTED[field].inputs} - (
            {"digest"} if getattr(request, "message", b"") else {"digest", "message"}
        )
        for name in names:
            common.ClearField(name)
        kind = (
            field,
            common.SerializeToString(),
            *sorted(request.context if "context" in names else ()),
            len(names),
        )
        listed, positions = calls.setdefault(kind, (pb.ListedCall(call={field: common}), []))
        positions.append(position)
        listed.count += 1
        for name in names - {"context"}:
            getattr(listed.lists, name).append(getattr(request, name))
        for name in request.context if "context" in names else ():
            listed.lists.context[name].values.append(request.context[name])
    return list(calls.values())


def split_parts(answer):
    """Yields the position and the answer of each item."""
    for part in answer.listed.parts:
        for number, position in enumerate(part.positions):
            own = copy(part.answer)
            for name, values in part.lists.ListFields():
                setattr(getattr(own, own.WhichOneof("answer")), name.name, values[number])
            yield position, own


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
            counts[code == "OK"] += len(seconds)

    with patch.object(reporter._metrics, "calls_ended", count):
        results = await send()
    records = [
        {**each, "n": 0, "time_ms": 0, "revision": 0, "h": "", "address": ""} for each in node.records()[before:]
    ]
    records = [each for each in records if each["method"] != "CryptoService/Batch"]
    records = sorted(
        json.dumps(each if each["code"] == "OK" else each["method"], sort_keys=True)
        for each in records
        for _ in range(each.pop("count", 1))
    )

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
        bound = {
            "name": name,
            "context": {"tenant": "x" * 257} if item.is_bad and item.field != "decrypt" else context,
        }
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
            return {"error": answer.status.message}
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
            if size == 1:
                calls = [pb.CryptoCall(**{field: request}) for field, request in items]
                return (await stub.Batch(pb.BatchRequest(calls=calls))).answers
            calls = list_like(items)
            response = await stub.Batch(pb.BatchRequest(calls=[{"listed": listed} for listed, _ in calls]))
            answers = {
                positions[at]: own
                for (_, positions), answer in zip(calls, response.answers, strict=True)
                for at, own in split_parts(answer)
            }
            return [answers[position] for position in range(size)]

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
    """Item by item: pytest takes minutes to show how two long lists differ.

    An item that fails alone may instead get the refusal of its key, which an earlier item has met.
    """
    for position, (first, second) in enumerate(zip(alone[0], batched[0], strict=True)):
        assert first == second or ("error" in first and "error" in second and second in alone[0][:position])
    for first, second in zip(alone[1], batched[1], strict=True):
        assert first == second
    assert alone[2] == batched[2]


def encode(data):
    return base64.b64encode(data).decode()


def list_encryptions(node):
    records = [record for record in node.records() if record["method"] == "CryptoService/Encrypt"]
    return [(each["code"], each["request_id"], each.get("count", 1)) for each in records]


async def test_like_items_ask_the_guard_once_and_share_a_record(node, monkeypatch):
    asked = []
    require = Guard.require
    monkeypatch.setattr(Guard, "require", lambda *call: asked.append(call[1]) or require(*call))
    items = encrypt(node, "bound", 20, context={"tenant": {"values": [*map(str, range(20))]}})
    assert await run(node, items) == ["OK"] * 20
    assert asked.count(BOB.uri) == 1
    [record] = [record for record in node.records() if record["method"] == "CryptoService/Encrypt"]
    assert (record["count"], record["context_keys"]) == (20, ["tenant"])
    assert record["decisions"][0][:3] == ["crypto.encrypt", "bound", True]


async def test_a_batch_that_need_not_wait_has_its_response_at_once(node):
    listed = {"call": {"encrypt": {"name": "keys/open"}}, "count": 3}
    call = Call(CALLER, node.api.batches.Batch, pb.BatchRequest(calls=[{"listed": listed}]))
    delivered = asyncio.Event()
    node.api.pipeline.submit(call, lambda _: delivered.set())
    assert call.task is None
    await delivered.wait()
    assert len(call.take_response().answers[0].listed.parts[0].lists.ciphertext) == 3


async def test_a_list_that_takes_many_turns_has_one_record(node, monkeypatch):
    monkeypatch.setattr(turns.Turns, "is_over", lambda _: True)
    listed = {"call": {"encrypt": {"name": "keys/open"}}, "count": 30}
    await node.api.pipeline.call(CALLER, node.api.batches.Batch, pb.BatchRequest(calls=[{"listed": listed}]))
    assert list_encryptions(node) == [("OK", "", 30)]


async def test_items_with_their_own_ids_are_found_and_all_are_counted_as_uses(node):
    await run(node, encrypt(node, "open", 6, correlation_id=["", "a", "", "b", "b", ""]))
    assert list_encryptions(node) == [("OK", "", 3), ("OK", "a", 1), ("OK", "b", 2)]
    assert [use.calls for use in (await node.admin.key_usage("open")).uses] == [6]


@pytest.mark.parametrize(("key", "code"), [("denied", "PERMISSION_DENIED"), ("missing", "KEY_NOT_FOUND")])
async def test_a_refused_list_has_one_record(node, key, code):
    assert await run(node, encrypt(node, key, 500)) == [code] * 500
    assert list_encryptions(node) == [(code, "", 500)]


@pytest.mark.parametrize(
    ("listed", "problem"),
    [
        ({"call": {"encrypt": {}}}, "listed.count: is 0"),
        ({"call": {"random_bytes": {}}, "count": 1}, "must be one of encrypt"),
        ({"call": {"listed": {}}, "count": 1}, "must be one of encrypt"),
        ({"call": {"encrypt": {}}, "count": 2, "lists": {"plaintext": [b"a"]}}, "has 1 entries"),
        ({"call": {"encrypt": {}}, "count": 1, "lists": {"data": [b"a"]}}, "lists.data: is not among"),
        ({"call": {"encrypt": {"plaintext": b"a"}}, "count": 1, "lists": {"plaintext": [b""]}}, "also set"),
        ({"call": {"derive_key": {}}, "count": 2, "lists": {"context": {"a": {"values": ["b"]}}}}, "1 entries"),
        ({"call": {"sign": {}}, "count": 1, "lists": {"message": [b""], "digest": [b""]}}, "either messages"),
    ],
)
async def test_a_malformed_list_runs_nothing_and_affects_no_other_call(node, listed, problem):
    request = pb.BatchRequest(calls=[{"listed": listed}, {"encrypt": {"name": "keys/open"}}])
    refused, served = (await node.api.pipeline.call(CALLER, node.api.batches.Batch, request)).answers
    assert problem in refused.status.message
    assert served.encrypt.ciphertext


@pytest.mark.parametrize(("method", "count"), [("encrypt", 1_001), ("sign", 251), ("encapsulate", 2**32 - 1)])
async def test_too_many_items_are_refused_at_once(node, method, count):
    request = pb.BatchRequest(calls=[{"listed": {"call": {method: {}}, "count": count}}])
    with pytest.raises(QkmsError, match="a batch takes up to 1000"):
        await node.api.pipeline.call(CALLER, node.api.batches.Batch, request)


async def test_each_item_counts_against_a_rate_limit(node):
    assert Counter(await run(node, encrypt(node, "limited", 8))) == {"OK": 3, "RATE_LIMITED": 5}


async def test_a_change_of_the_ledger_reaches_the_next_item(node, monkeypatch):
    store = node.node.node.base.store

    def disable():
        with store.view() as state:
            state.keys["open"] = structs.replace(state.keys["open"], disabled=True)
            store._applied += 1

    after_first_item(monkeypatch, disable)
    assert await run(node, encrypt(node, "open", 3)) == ["OK", "KEY_DISABLED", "KEY_DISABLED"]


async def test_nothing_is_shared_across_a_suspension(node, monkeypatch):
    caller = replace(CALLER)
    monkeypatch.setattr(turns.Turns, "is_over", lambda _: True)
    after_first_item(monkeypatch, lambda: object.__setattr__(caller, "expires_s", 0.0))
    assert await run(node, encrypt(node, "open", 2), caller) == ["OK", "PERMISSION_DENIED"]


async def test_an_item_that_was_refused_when_it_was_decoded_does_not_run(node):
    items = encrypt(node, "open", 3)
    items[1] = *items[1][:2], InvalidField("plaintext", "is missing")
    assert await run(node, items) == ["OK", "INVALID_FIELD", "OK"]


async def test_no_item_of_a_run_is_answered_without_its_audit_record(node, monkeypatch):
    def fail(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(ChainFiles, "write", fail)
    assert await run(node, encrypt(node, "open", 5)) == ["AUDIT_UNAVAILABLE"] * 5


async def test_no_later_item_of_a_run_escapes_a_limit(node):
    for lists, code in (
        ({"plaintext": [b"", bytes(65_537), b""]}, "PLAINTEXT_TOO_LARGE"),
        ({"additional_authenticated_data": [b"", bytes(65_537), b""]}, "INVALID_FIELD"),
        ({"context": {"a": {"values": ["", "x" * 257, ""]}}}, "INVALID_FIELD"),
    ):
        assert await run(node, encrypt(node, "open", 3, **lists)) == ["OK", code, "OK"]


@pytest.mark.parametrize(("algorithm", "joined"), [("ECDSA_P256_SHA256", 2), ("ECDSA_P384_SHA384", 0)])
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
    assert followers["Verify"] == (6 if joined else 0)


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
    assert await run(node, encrypt(node, "open", 4)) == ["OK"] + ["PERMISSION_DENIED"] * 3


async def test_the_guides_list_encrypts_each_item_under_its_own_context(node):
    await node.admin.update_policy("bob", [Rule(("*",), keys=("*",))])
    await node.admin.create_key("payments")
    text = (ROOT / "docs/develop/grpc.md").read_text().partition("```json")[2].partition("```")[0]
    response = await crypto_pb2_grpc.CryptoServiceStub(node.rpc).Batch(json_format.Parse(text, pb.BatchRequest()))
    [part] = response.answers[0].listed.parts
    assert part.positions == [0, 1]
    opened = await node.admin.decrypt("payments", part.lists.ciphertext[1], context={"tenant": "globex"})
    assert opened.plaintext == b"5500"
