"""Vault's API, XKS, ETSI GS QKD 014 and SKIP: each case sets, changes or drops one field of a plain request."""

import json
import ssl
from base64 import b64encode
from dataclasses import dataclass, field
from uuid import uuid4

import httpx
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from differential.run import find_route
from protocols.signed_by_aws import CALLER
from qkms_dev.cluster.waits import patient
from qkms_node.frontends.vault.system import HEALTH

TEXT = b64encode(bytes(range(32))).decode()
ABSENT = "(absent)"
NUMBERS = ("key_version", "key_size", "bits", "bytes", "limit", "mac_length", "partial_failure_response_code")
FLAGS = (
    "derived",
    "exportable",
    "deletion_allowed",
    "convergent_encryption",
    "allow_plaintext_backup",
    "prehashed",
)
DEFAULTS = dict.fromkeys(NUMBERS, (0, "0")) | dict.fromkeys(FLAGS, (False, "false", "False"))
"""What libraries send, besides null and empty text, for a field that their caller has not set."""
VALUES = {
    "type": ("aes256-gcm96", "hmac", "ed25519"),
    "key_version": (1, "1"),
    "key_size": (32,),
    "parameter_set": ("65",),
    "bits": (128, 512),
    "bytes": (16,),
    "format": ("hex", "raw"),
    "algorithm": ("sha2-256",),
    "hash_algorithm": ("sha2-256",),
    "signature_algorithm": ("pss",),
    "marshaling_algorithm": ("asn1",),
    "salt_length": ("auto", "hash"),
    "padding_scheme": ("oaep", "pkcs1v15"),
    "decrypt_padding_scheme": ("oaep",),
    "encrypt_padding_scheme": ("oaep",),
    "auto_rotate_period": ("24h", 3600),
    "min_decryption_version": (1,),
    "min_encryption_version": (1,),
    "partial_failure_response_code": (207,),
    "limit": (1000,),
    "drbg": ("auto",),
    "increment": ("1h", 60),
    **dict.fromkeys(("context", "associated_data", "nonce", "iv", "signature_context"), (TEXT,)),
    **dict.fromkeys(("derived", "exportable", "deletion_allowed"), (True, "true")),
    **dict.fromkeys(("managed_key_name", "reference", "name", "colour"), ("a",)),
}
COMPARED = ("plaintext", "valid", "sum", "key_version", "latest_version", "type", "exportable", "derived")


def expand(path):
    return path if path.startswith(("auth/", "sys/")) else f"transit/{path}"


class Peer:
    """The HTTP listeners of one node."""

    def __init__(self, faces):
        self.faces = faces
        self.clients = {}
        for name in ("vault", "xks", "etsi014", "skip"):
            context = ssl.create_default_context(cafile=faces[name]["ca"])
            if name != "xks":
                context.load_cert_chain(faces[name]["certificate"], faces[name]["private_key"])
            options = {"verify": context, "trust_env": False, "timeout": patient(30)}
            self.clients[name] = httpx.Client(base_url=faces[name]["address"], **options)
        for name, kind in (("aes", "aes256-gcm96"), ("ecdsa", "ecdsa-p256"), ("ed", "ed25519")):
            self.ask_vault("POST", f"keys/{name}", {"type": kind, "exportable": True}).raise_for_status()
        asked = {"encrypt/aes": "ciphertext", "hmac/aes": "hmac", "sign/ecdsa": "signature"}
        self.made = {
            name: self.ask_vault("POST", path, {"plaintext": TEXT, "input": TEXT}).json()["data"][name]
            for path, name in asked.items()
        }
        self.made["xks"] = self.ask_xks("keys/aes/encrypt", XKS["keys/aes/encrypt"]).raise_for_status().json()

    def close(self):
        for client in self.clients.values():
            client.close()

    def ask_vault(self, method, path, body):
        given = {"json": body} if method == "POST" else {"params": body}
        token = {"X-Vault-Token": self.faces["vault"]["token"]}
        return self.clients["vault"].request(method, f"/v1/{expand(path)}", headers=token, **given)

    def ask_xks(self, path, body):
        face = self.faces["xks"]
        content = json.dumps(body)
        url = f"{face['address']}{face['path']}/{path}"
        request = AWSRequest("POST", url, headers={"Content-Type": "application/json"}, data=content)
        credentials = Credentials(face["access_key_id"], face["secret_access_key"])
        SigV4Auth(credentials, "kms-xks-proxy", "eu-west-1").add_auth(request)
        return self.clients["xks"].post(url, content=content, headers=dict(request.prepare().headers))


@dataclass(frozen=True)
class Case:
    """`inside`: the field that holds the changed one, if any.

    In `path`, NEW is a key that does not exist, and OLD one for this case alone.
    In `plain`, ... stands for an earlier result.
    """

    frontend: str
    method: str
    path: str
    plain: dict = field(repr=False)
    changed: str
    value: object
    inside: str = ""
    version = ()

    @property
    def name(self):
        return " ".join(filter(None, (self.frontend, self.path, self.inside, f"{self.changed}={self.value!r}")))

    def run(self, peer):
        """Returns whether the node has served the case, and the facts of its result or its message."""
        response = self._send(peer)
        if not response.is_success:
            return False, response.text
        body = response.json() if response.content else {}
        [data] = (data := body.get("data") or body).get("batch_results", [data])
        if "error" in data:
            return False, data["error"]
        facts = {name: data[name] for name in COMPARED if name in data}
        if "datakey" in self.path:
            facts["plaintext"] = len(facts["plaintext"])
        if "hmac" in data:
            facts.pop("valid", None)  # which Vault adds to each HMAC of a batch
        if self.frontend == "etsi014":
            facts["sizes"] = [len(each["key"]) for each in data["keys"]]
        return True, {} if self.path.startswith("auth/") else facts

    def _send(self, peer):
        body = {name: peer.made[name] if value is ... else value for name, value in self.plain.items()}
        body |= body.pop("xks", {})
        changed = (body[self.inside] if self.inside == "requestMetadata" else body) | {self.changed: self.value}
        changed = {name: value for name, value in changed.items() if value != ABSENT}
        if self.frontend == "xks":
            return peer.ask_xks(self.path, body | {self.inside: changed} if self.inside else changed)
        if self.frontend == "vault":
            name = uuid4().hex
            path = self.path.replace("OLD", name).replace("NEW", name)
            if "OLD" in self.path:
                peer.ask_vault("POST", f"keys/{name}", {}).raise_for_status()
            return peer.ask_vault(self.method, path, {self.inside: [changed]} if self.inside else changed)
        given = {"json": changed} if self.method == "POST" else {"params": changed}
        return peer.clients[self.frontend].request(self.method, self.path, **given)


INPUT = {"input": TEXT}
VAULT = [
    *(("POST", f"encrypt/{key}", {"plaintext": TEXT}) for key in ("aes", "NEW")),
    *(("POST", f"{verb}/aes", {"ciphertext": ...}) for verb in ("decrypt", "rewrap")),
    *(("POST", path, INPUT) for path in ("hmac/aes", "sign/ecdsa", "sign/ed", "hash")),
    ("POST", "verify/aes", INPUT | {"hmac": ...}),
    ("POST", "verify/ecdsa", INPUT | {"signature": ...}),
    *(("POST", path, {}) for path in ("datakey/plaintext/aes", "random", "keys/NEW", "keys/aes")),
    *(("POST", f"keys/OLD/{verb}", {}) for verb in ("rotate", "config")),
    *(("GET", path, {}) for path in ("keys/aes", "export/encryption-key/aes", "sys/health")),
    ("LIST", "keys", {}),
    *(("POST", f"auth/{path}", {}) for path in ("cert/login", "token/renew-self")),
    ("GET", "auth/token/lookup-self", {}),
]
CIPHER = {"requestMetadata": CALLER, "encryptionAlgorithm": "AES_GCM"}
XKS = {
    "health": {"requestMetadata": CALLER},
    "keys/aes/metadata": {"requestMetadata": CALLER},
    "keys/aes/encrypt": CIPHER | {"plaintext": TEXT},
    "keys/aes/decrypt": CIPHER | {"xks": ...},
}
ENC_KEYS = "/api/v1/keys/sae:b/enc_keys"


def list_cases():
    for method, path, plain in VAULT:
        declared = HEALTH if path == "sys/health" else find_route(method, expand(path)).declared
        for name in (*declared.honoured, *declared.refused, "reference", "colour"):
            for value in (
                (None, "", *DEFAULTS.get(name, ()), *VALUES.get(name, ())) if name not in plain else (ABSENT,)
            ):
                yield Case("vault", method, path, plain, name, value)
                if "batch_input" in declared.honoured and "NEW" not in path:
                    yield Case("vault", method, path, plain, name, value, "batch_input")
    for path, plain in XKS.items():
        for name in (*CALLER, "kmsViaService", "awsSourceVpc", "awsSourceVpce", "colour"):
            for value in (ABSENT, None, "", "a"):
                yield Case("xks", "POST", path, plain, name, value, "requestMetadata")
        for name in ("additionalAuthenticatedData", "ciphertextDataIntegrityValueAlgorithm", "colour"):
            for value in (None, "", "SHA_256"):
                yield Case("xks", "POST", path, plain, name, value)
    extensions = ("additional_slave_SAE_IDs", "extension_mandatory", "extension_optional")
    for name in ("number", "size", "key_size", "colour", *extensions):
        for value in (None, [], [{"colour": 1}]) if name in extensions else (None, 1, 256):
            yield from (Case("etsi014", method, ENC_KEYS, {}, name, value) for method in ("GET", "POST"))
    for path, plain in (("/capabilities", {}), ("/key", {"remoteSystemID": "sae:b"}), ("/entropy", {})):
        for name in ("size", "minentropy", "colour"):
            yield from (Case("skip", "GET", path, plain, name, value) for value in (ABSENT, 128))
