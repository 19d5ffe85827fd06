"""Every way to reach every operation of a node: the rows of `test_every_frontend.py`.

The rows of gRPC follow from the protocol. Those of other protocols are written out, and that test fails until each
new listener, route or operation has one.
"""

import re
from base64 import b64encode
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial
from uuid import uuid4

import grpc.aio
from google.protobuf.message_factory import GetMessageClass
from google.rpc import error_details_pb2, status_pb2

from one_node.local_node import ALICE, BOB
from protocols.kmip_node import SYMMETRIC, attribute, creation, named
from protocols.kmip_requests import fields as build_fields
from protocols.kmip_requests import template
from protocols.vault_backups import make_backup
from qkms.batchable import BY_PATH
from qkms.crypto.kem import HybridPrivateKey
from qkms.crypto.session import NONCE_BYTES, SUITE, TAG_BYTES
from qkms.crypto.wrapping import Method, WrappingPrivateKey
from qkms.crypto_port import SERVICE_OF
from qkms.v1 import crypto_pb2, crypto_pb2_grpc, key_pb2
from qkms_node.api.catalog import SERVICES
from qkms_node.frontends.kmip.enumerations import Algorithm, Hashing
from qkms_node.frontends.kmip.names import KEY_COMPROMISE, RAW, Operation, Tag
from qkms_node.frontends.kmip.ttlv import Item, Type, structure

UNTOLD = "refused without a code"
PROTECT = "protect"
PROCESS = "process"
ALGORITHMS = {
    "aes": "AES_256_GCM",
    "hmac": "HMAC_SHA256",
    "signing": "ECDSA_P256_SHA256",
    "kem": "ML_KEM_768",
    "rsa": "RSA_2048",
}
DATA = b"data"
TEXT = b64encode(DATA).decode()


@dataclass
class Subject:
    """What requests are about: a key of each kind, and what its first version has produced, by frontend."""

    keys: dict[str, str]
    made: dict[str, object] = field(default_factory=dict)
    prefix: str = ""

    def new_key_id(self):
        return f"{self.prefix}new-{uuid4().hex[:8]}"


@dataclass(frozen=True)
class Row:
    """`send` takes the node and the subject, and returns OK or the error code that the client sees."""

    frontend: str
    label: str
    method: str
    action: str
    send: Callable[..., Awaitable[str]]
    kind: str = "aes"
    use: str = ""
    """PROTECT or PROCESS if the operation uses a key version."""
    names_version: bool = False

    @property
    def listener(self):
        return self.frontend.partition(" ")[0]

    def __str__(self):
        return f"{self.frontend}: {self.label}"


# gRPC.

USES = {
    "Encrypt": ("aes", PROTECT),
    "Decrypt": ("aes", PROCESS),
    "Rewrap": ("aes", PROCESS),
    "GenerateDataKey": ("aes", PROTECT),
    "DeriveKey": ("aes", PROTECT),
    "LeaseKey": ("aes", PROTECT),
    "Mac": ("hmac", PROTECT),
    "VerifyMac": ("hmac", PROCESS),
    "Sign": ("signing", PROTECT),
    "Verify": ("signing", PROCESS),
    "GetPublicKey": ("signing", PROCESS),
    "Encapsulate": ("kem", PROTECT),
    "Decapsulate": ("kem", PROCESS),
    "ExportVersion": ("aes", PROCESS),
}
_HYBRID = HybridPrivateKey.generate().public
_WRAPPING = WrappingPrivateKey.generate(Method.MLKEM768_AES_KWP).public
_HALF = {"x25519_public_key": _HYBRID.x25519, "nonce": bytes(NONCE_BYTES)}
ISSUER_SETTINGS = {
    "url": "https://localhost:1",
    "audience": "qkms",
    "claims": [{"name": "sub", "patterns": ["*"]}],
    "principal": "spiffe://qkms.dev/service/pod",
}
_COLLECTIONS = {
    "Policy": "policies/p",
    "Role": "roles/r",
    "Tenant": "tenants/t",
    "Grant": "grants/g",
    "Issuer": "issuers/i",
}


def build_request(method, subject, kind="aes", use=""):
    """A request that is valid enough to reach the guard, from a sample for each field name."""
    key = f"keys/{subject.keys[kind]}"
    verb = method.name
    unique = str(uuid4())
    name = next((name for word, name in _COLLECTIONS.items() if word in verb), key)
    if verb == "ImportVersion":
        name = f"{key}/imports/{unique}"
    elif verb.endswith("Version") and not verb.startswith("Stage"):
        name = f"{key}/versions/1"
    elif verb.endswith(("Session", "Token")):
        name = f"sessions/{unique}" if verb.endswith("Session") else f"tokens/{uuid4().hex}"
    samples = {
        **dict.fromkeys(("request_id", "session_id", "restore_id", "grant_id"), unique),
        **dict.fromkeys(("policy_id", "role_id", "tenant_id", "issuer_id", "node_id", "peer_node_id"), "other"),
        "partner_id": "other",
        "settings": ISSUER_SETTINGS,
        "declared": {"preferred_site": "nowhere"},
        "part": {"restore_id": unique},
        "prepared": True,
        **dict.fromkeys(("raft_address", "rpc_address"), "127.0.0.1:1"),
        **dict.fromkeys(("plaintext", "message", "wrapped_material"), DATA),
        "data": None if verb == "RestoreBackup" else DATA,
        **dict.fromkeys(("ciphertext", "mac", "signature"), subject.made.get(kind)),
        **dict.fromkeys(("principal", "responder", "grantee"), ALICE.uri),
        **dict.fromkeys(("set_id", "recovery_set_id"), "0" * 16),
        "name": name,
        "names": [key, f"keys/{subject.new_key_id()}"] if verb == "RecoverVersions" else [key],
        "parent": key,
        "key_id": subject.keys[kind] if verb == "ListUsage" else subject.new_key_id(),
        "key": {"name": key} if verb == "UpdateKey" else key,
        "update_mask": {"paths": ["labels"]},
        "algorithm": key_pb2.AES_256_GCM,
        "version": int(use == PROCESS),
        "context": {"purpose": "test"} if verb == "DeriveKey" else None,
        "length": 32,
        "expected_primary_version": 1,
        "method": "" if verb == "ListBusiest" else key_pb2.MLKEM768_AES_KWP,
        "public_key": _WRAPPING,
        "reason": "test",
        "rules": [{"actions": ["keys.get"], "keys": ["*"], "effect": "ALLOW"}],
        "principals": [ALICE.uri],
        "policies": ["policies/p"],
        "action": "keys.get",
        "actions": ["keys.get"],
        "keys": [key],
        "ttl": {"seconds": 60},
        "token_hash": bytes(32),
        "token": bytes(32),
        "selector": {"serial": "01"},
        "certificate": b"-----BEGIN CERTIFICATE-----\nAA==\n-----END CERTIFICATE-----",
        "chain": DATA if verb == "InstallIntermediate" else "CALLS",
        "recovery": {"set_id": "0" * 16},
        "suite": SUITE,
        "offer": {"mlkem_public_key": _HYBRID.mlkem, **_HALF},
        "tag": bytes(TAG_BYTES),
    }
    fields = method.input_type.fields_by_name
    return GetMessageClass(method.input_type)(**{name: samples[name] for name in fields if name in samples})


def _read_status(status):
    info = error_details_pb2.ErrorInfo()
    status.details[0].Unpack(info)
    return info.reason


async def _stream(stub, request, attempts=10):
    """grpc.aio loses the status of a stream that is refused before its write completes; then this asks again."""
    try:
        return [response.answer async for response in stub.Stream(iter([request]))]
    except grpc.aio.AioRpcError as error:
        if attempts == 1 or "SendMessageOperation" not in (error.debug_error_string() or ""):
            raise
    return await _stream(stub, request, attempts - 1)


async def _grpc(way, method, kind, use, node, subject):
    request = build_request(method, subject, kind, use)
    path = f"/{method.containing_service.full_name}/{method.name}"
    channel = node.crypto if way.startswith("crypto") else node.rpc
    stub = crypto_pb2_grpc.CryptoServiceStub(channel)
    try:
        if way.endswith("batch"):
            [answer] = (await stub.Batch(crypto_pb2.BatchRequest(calls=[BY_PATH[path].call(request)]))).answers
        elif way.endswith("stream"):
            [answer] = await _stream(stub, crypto_pb2.StreamRequest(call=BY_PATH[path].call(request)))
        else:
            call = channel.unary_stream(path)(request.SerializeToString())
            await call.read()
            call.cancel()
            return "OK"
    except grpc.aio.AioRpcError as error:
        details = dict(error.trailing_metadata())["grpc-status-details-bin"]
        return _read_status(status_pb2.Status.FromString(details))
    return _read_status(answer.status) if answer.HasField("status") else "OK"


def list_grpc_rows(api):
    """Every method at `rpc.listen`, and where possible at the crypto port, in batches and on streams."""
    rpcs = api.list_rpcs()
    for service in SERVICES:
        for method in service.methods:
            name = f"{service.name}/{method.name}"
            if method.name in ("Batch", "Stream"):
                continue
            kind, use = USES.get(method.name, ("aes", ""))
            # Login concerns the principal of its token, not the caller: see test_logins.
            actions = () if method.name == "Login" else rpcs[name].actions
            is_batchable = f"/qkms.v1.{name}" in BY_PATH
            assert use or not is_batchable or method.name == "RandomBytes", f"add {method.name} to USES"
            alone = ("rpc", "crypto") if f"/qkms.v1.{name}" in SERVICE_OF else ("rpc",)
            for way in ("rpc", "rpc batch", "rpc stream", "crypto", "crypto batch") if is_batchable else alone:
                send = partial(_grpc, way, method, kind, use)
                yield Row(way, method.name, name, actions[-1] if actions else "", send, kind, use, use == PROCESS)


# Protocols over HTTP.


def _read_code(text):
    # TOO_STALE names the refusal that it could not confirm, followed by a semicolon.
    found = re.search(r'\(([A-Z_]{5,})\)(?!;)|"code":"([A-Z_]+)"', text)
    return (found[1] or found[2]) if found else UNTOLD


def _read_response(response):
    return "OK" if response.is_success else _read_code(response.text)


def _vault(label, method, action, kind="aes", use="", body=lambda _: {}):
    verb, path = label.split()

    async def send(node, subject, **options):
        filled = path.replace("NEW", subject.new_key_id()).replace("KEY", subject.keys[kind])
        return _read_response(await node.vault(filled, verb, **body(subject), **options))

    names_version = use == PROCESS or "key_version" in body(Subject({}))
    for frontend, by_token in (("vault", False), ("vault token", True)):
        yield Row(frontend, label, method, action, partial(send, by_token=by_token), kind, use, names_version)


def _marked(value):
    return f"vault:v1:{b64encode(value or b'').decode()}"


def _list_vault_rows():
    def crypto(path, verb, action, kind, use, **fields):
        def body(subject):
            return {name: each(subject.made) if callable(each) else each for name, each in fields.items()}

        return _vault(f"POST transit/{path}", f"CryptoService/{verb}", f"crypto.{action}", kind, use, body)

    def key(label, verb, action, use="", **fields):
        return _vault(label, f"KeyService/{verb}", f"keys.{action}", use=use, body=lambda _: fields)

    def proof(name):
        return lambda made: _marked(made.get(name))

    yield from crypto("encrypt/KEY", "Encrypt", "encrypt", "aes", PROTECT, plaintext=TEXT)
    yield from crypto("encrypt/KEY/", "Encrypt", "encrypt", "aes", PROTECT, batch_input=[{"plaintext": TEXT}] * 2)
    yield from crypto("decrypt/KEY", "Decrypt", "decrypt", "aes", PROCESS, ciphertext=proof("aes"))
    yield from crypto("rewrap/KEY", "Rewrap", "rewrap", "aes", PROCESS, ciphertext=proof("aes"))
    yield from crypto("datakey/plaintext/KEY", "GenerateDataKey", "data_key", "aes", PROTECT)
    yield from crypto("datakey/wrapped/KEY", "GenerateDataKey", "data_key", "aes", PROTECT, bits=512)
    for kind in ("aes", "hmac"):
        yield from crypto("hmac/KEY", "Mac", "mac", kind, PROTECT, input=TEXT)
        yield from crypto("hmac/KEY/sha2-256", "Mac", "mac", kind, PROTECT, input=TEXT, key_version=1)
        yield from crypto("verify/KEY", "VerifyMac", "verify_mac", kind, PROCESS, input=TEXT, hmac=proof("hmac"))
    for end in ("KEY", "KEY/sha2-256"):
        yield from crypto(f"sign/{end}", "Sign", "sign", "signing", PROTECT, input=TEXT)
        yield from crypto(
            f"verify/{end}", "Verify", "verify", "signing", PROCESS, input=TEXT, signature=proof("signing")
        )
    yield from crypto("random", "RandomBytes", "random", "aes", "")
    yield from _vault("POST transit/hash", "transit/hash", "", body=lambda _: {"input": TEXT})
    yield from key("POST transit/encrypt/NEW", "CreateKey", "create", plaintext=TEXT)
    yield from key("POST transit/keys/NEW", "CreateKey", "create")
    yield from key("LIST transit/keys", "ListKeys", "list")
    yield from key("GET transit/keys/KEY", "GetKey", "get")
    yield from key("POST transit/keys/KEY/rotate", "RotateKey", "rotate")
    yield from key("POST transit/keys/KEY/config", "UpdateKey", "update", deletion_allowed=True)
    yield from key("GET transit/export/encryption-key/KEY/1", "ExportVersion", "export", PROCESS)
    yield from key("GET transit/export/hmac-key/KEY/1", "ExportVersion", "export", PROCESS)
    yield from key("DELETE transit/keys/NEW/soft-delete", "DisableKey", "disable")
    yield from key("POST transit/keys/NEW/soft-delete-restore", "EnableKey", "enable")
    yield from key("LIST transit/deleted-keys", "ListKeys", "list")
    yield from _vault("POST transit/keys/KEY/csr", "transit/csr", "crypto.sign", "signing", PROTECT)
    for label, method, action, fields in (
        ("POST transit/keys/KEY/set-certificate", "transit/set-certificate", "update", {}),
        ("POST transit/keys/KEY/trim", "transit/trim", "destroy", {"min_available_version": 1}),
        ("DELETE transit/keys/NEW", "transit/delete", "delete", {}),
        ("POST transit/deleted-keys/KEY~1/recover", "transit/recover", "restore", {}),
        ("DELETE transit/deleted-keys/KEY~1", "transit/purge", "destroy", {}),
        ("GET transit/config/keys", "mounts/read", "get", {}),
        ("POST transit/config/keys", "mounts/tune", "update", {}),
        ("GET transit/cache-config", "mounts/read", "get", {}),
        ("POST transit/cache-config", "mounts/tune", "update", {}),
        ("GET sys/mounts", "mounts/list", "list", {}),
        ("POST sys/mounts/NEW", "mounts/enable", "create", {"type": "transit"}),
        ("DELETE sys/mounts/NEW", "mounts/disable", "delete", {}),
    ):
        yield from _vault(label, method, f"keys.{action}", body=lambda _, fields=fields: fields)
    yield from key("GET transit/backup/KEY", "ExportVersion", "export")
    yield from key("GET transit/byok-export/KEY/KEY", "ExportVersion", "export")
    yield from key("GET transit/wrapping_key", "GetWrappingKey", "import")
    yield from key("POST transit/restore/NEW", "ImportKey", "import", backup=make_backup())
    yield from key("POST transit/keys/NEW/import", "ImportKey", "import", ciphertext=TEXT)
    yield from key("POST transit/keys/KEY/import_version", "ImportVersion", "import", ciphertext=TEXT)
    [login, _] = _vault("POST auth/cert/login", "PolicyService/CreateToken", "auth.login")
    [_, renewal] = _vault("POST auth/token/renew-self", "PolicyService/RenewToken", "auth.renew")
    yield from (login, renewal)


def _list_xks_rows():
    async def send(verb, node, subject):
        fields = {"plaintext": TEXT} if verb == "encrypt" else subject.made["xks"]
        path = f"keys/{subject.keys['aes']}/{verb}"
        return _read_response(await node.xks(path, encryptionAlgorithm="AES_GCM", **fields))

    yield Row("xks", "metadata", "KeyService/GetKey", "keys.get", partial(send, "metadata"))
    yield Row("xks", "encrypt", "CryptoService/Encrypt", "crypto.encrypt", partial(send, "encrypt"), use=PROTECT)
    yield Row(
        "xks", "decrypt", "CryptoService/Decrypt", "crypto.decrypt", partial(send, "decrypt"), "aes", PROCESS, True
    )


def _list_other_rows():
    async def send(listener, path, node, _):
        return _read_response(await node.http.get(node.url(listener, path)))

    for listener, path, name, action in (
        ("etsi014", "api/v1/keys/peer/status", "status", "draw"),
        ("etsi014", "api/v1/keys/peer/enc_keys", "draw", "draw"),
        ("etsi014", f"api/v1/keys/peer/dec_keys?key_ID={uuid4()}", "collect", "collect"),
        ("skip", "capabilities", "capabilities", ""),
        ("skip", "key?remoteSystemID=peer", "draw", "draw"),
        ("skip", f"key/{uuid4().hex}?remoteSystemID=peer", "collect", "collect"),
        ("skip", "entropy", "entropy", "entropy"),
    ):
        method = f"northbound/{listener}.{name}"
        yield Row(listener, name, method, action and f"northbound.{action}", partial(send, listener, path))
    yield Row("metrics", "scrape", "metrics/read", "metrics.read", partial(send, "metrics", "metrics"))


# KMIP.


def kmip_uid(subject):
    return Item(Tag.UNIQUE_IDENTIFIER, Type.TEXT, subject.keys["aes"])


def _list_kmip_rows():
    def row(operation, verb, action, fields=lambda subject: [kmip_uid(subject)], use="", label=""):
        async def send(node, subject):
            [item] = await node.kmip.send((operation, *fields(subject)), caller=BOB)
            message = item.read(Tag.RESULT_MESSAGE, Type.TEXT)
            return "OK" if message is None else _read_code(message)

        service = "CryptoService" if action.startswith("crypto.") else "KeyService"
        return Row("kmip", label or operation.name, f"{service}/{verb}", action, send, "aes", use, bool(use))

    def register(_):
        value = structure(Tag.KEY_VALUE, [Item(Tag.KEY_MATERIAL, Type.BYTES, bytes(range(32)))])
        block = structure(Tag.KEY_BLOCK, [Item(Tag.KEY_FORMAT_TYPE, Type.ENUMERATION, RAW), value])
        return [SYMMETRIC, creation(named(str(uuid4())))[2], structure(Tag.SYMMETRIC_KEY, [block])]

    def with_uid(field):
        return lambda subject: [kmip_uid(subject), field]

    custom = attribute("x-disk", "7")
    one_unit = Item(Tag.USAGE_LIMITS_COUNT, Type.LONG, 1)
    reference = structure(Tag.ATTRIBUTE_REFERENCE, custom.value[:1])
    compromise = structure(
        Tag.REVOCATION_REASON, [Item(Tag.REVOCATION_REASON_CODE, Type.ENUMERATION, KEY_COMPROMISE)]
    )
    plaintext = Item(Tag.DATA, Type.BYTES, DATA)
    return [
        row(Operation.CREATE, "CreateKey", "keys.create", lambda _: creation(named(str(uuid4())))[1:]),
        row(Operation.REGISTER, "CreateKey", "keys.create", register),
        row(Operation.REGISTER, "CreateKey", "keys.import", register, label="REGISTER, import"),
        row(Operation.REKEY, "CreateKey", "keys.create"),
        row(Operation.LOCATE, "ListKeys", "keys.list", lambda _: []),
        row(Operation.GET, "ExportVersion", "keys.export", use=PROCESS),
        row(Operation.GET_ATTRIBUTES, "GetKey", "keys.get"),
        row(Operation.GET_ATTRIBUTE_LIST, "GetKey", "keys.get"),
        row(Operation.CHECK, "GetKey", "keys.get"),
        row(Operation.OBTAIN_LEASE, "GetKey", "keys.get"),
        row(Operation.GET_USAGE_ALLOCATION, "UpdateKey", "keys.export", with_uid(one_unit)),
        row(Operation.ADD_ATTRIBUTE, "UpdateKey", "keys.update", with_uid(custom)),
        row(Operation.MODIFY_ATTRIBUTE, "UpdateKey", "keys.update", with_uid(custom)),
        row(Operation.SET_ATTRIBUTE, "UpdateKey", "keys.update", with_uid(structure(Tag.NEW_ATTRIBUTE, [custom]))),
        row(Operation.DELETE_ATTRIBUTE, "UpdateKey", "keys.update", with_uid(reference)),
        row(Operation.ADJUST_ATTRIBUTE, "UpdateKey", "keys.update", with_uid(reference)),
        row(Operation.ACTIVATE, "UpdateKey", "keys.update"),
        row(Operation.REVOKE, "DeactivateVersion", "keys.disable"),
        row(
            Operation.REVOKE,
            "CompromiseVersion",
            "keys.compromise",
            lambda subject: [kmip_uid(subject), compromise],
            label="REVOKE, compromised",
        ),
        row(Operation.DESTROY, "DisableVersion", "keys.disable"),
        row(
            Operation.ENCRYPT, "Encrypt", "crypto.encrypt", lambda subject: [kmip_uid(subject), plaintext], PROTECT
        ),
        row(
            Operation.DECRYPT,
            "Decrypt",
            "crypto.decrypt",
            lambda subject: [kmip_uid(subject), *subject.made["kmip"]],
            PROCESS,
        ),
    ]


def _list_kmip_crypto_rows():
    def row(operation, method, action, kind="", use="", **values):
        async def send(node, subject):
            given = build_fields(unique_identifier=subject.keys.get(kind), **values)
            [item] = await node.kmip.send((operation, *given), caller=BOB)
            message = item.read(Tag.RESULT_MESSAGE, Type.TEXT)
            return "OK" if message is None else _read_code(message)

        return Row("kmip", operation.name, method, action, send, kind or "aes", use, bool(use))

    rsa = template(cryptographic_algorithm=Algorithm.RSA, cryptographic_length=2048)
    hmac = {"cryptographic_parameters": {"cryptographic_algorithm": Algorithm.HMAC_SHA256}, "data": DATA}
    signed = {"data": DATA, "signature_data": DATA}
    sha = {"hashing_algorithm": Hashing.SHA_256}
    return [
        row(Operation.CREATE_KEY_PAIR, "KeyService/CreateKey", "keys.create", common_template_attribute=rsa),
        row(Operation.SIGN, "CryptoService/Sign", "crypto.sign", "rsa", PROTECT, data=DATA),
        row(Operation.SIGNATURE_VERIFY, "CryptoService/Verify", "crypto.verify", "rsa", PROCESS, **signed),
        row(Operation.MAC, "CryptoService/Mac", "crypto.mac", "hmac", PROTECT, **hmac),
        row(
            Operation.MAC_VERIFY,
            "CryptoService/VerifyMac",
            "crypto.verify_mac",
            "hmac",
            PROCESS,
            mac_data=DATA,
            **hmac,
        ),
        row(Operation.HASH, "kmip/hash", "", cryptographic_parameters=sha, data=DATA),
        row(Operation.RNG_RETRIEVE, "CryptoService/RandomBytes", "crypto.random", data_length=16),
    ]


def list_rows(api):
    """All rows."""
    return [
        *list_grpc_rows(api),
        *_list_vault_rows(),
        *_list_xks_rows(),
        *_list_kmip_rows(),
        *_list_kmip_crypto_rows(),
        *_list_other_rows(),
    ]
