"""Creating, reading, configuring, trimming, exporting and deleting keys; certificates; mounts."""

from datetime import UTC, datetime, timedelta

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding

from differential.run import Accepted
from differential.values import ABSENT, FLAG, UNDEFINED, WRONG_TYPES, Values, bodies

SIGNING = ("ed25519", "ecdsa-p256", "ecdsa-p384", "ecdsa-p521", "rsa-2048")
TYPES = ("aes128-gcm96", "aes256-gcm96", "chacha20-poly1305", "hmac", *SIGNING[:-1])
PERIOD = Values((ABSENT, 0, 7200, "24h"), ("2d", "1h30m", "3600", "10m", "", None, -1, "soon", *WRONG_TYPES))
NUMBER = Values((ABSENT, 0, 1, 2, 3), ("2", "", None, 4, -1, 1.5, "latest", *WRONG_TYPES))
MANAGED = dict.fromkeys(("managed_key_id", "managed_key_name", "external_key_ref"), Values(odd=("x", "")))
CREATE = {
    "type": Values((ABSENT, *TYPES), ("rsa-2048", "ml-dsa", "aes128-cmac", "hybrid", "AES256-GCM96", "", None)),
    "key_size": Values((ABSENT, ABSENT, ABSENT, 0, 64), (31, 32, 512, 513, "40", -1, None)),
    "derived": Values((ABSENT, ABSENT, False, True), FLAG.odd),
    "convergent_encryption": Values((ABSENT, ABSENT, False, True)),
    "exportable": Values(FLAG.usual, ("true", None)),
    "allow_plaintext_backup": Values(FLAG.usual),
    "auto_rotate_period": PERIOD,
    **dict.fromkeys(
        ("parameter_set", "context", "hybrid_key_type_ec", "hybrid_key_type_pqc"), Values(odd=("44",))
    ),
    **MANAGED,
    **UNDEFINED,
}
CONFIG = {
    "min_decryption_version": NUMBER,
    "min_encryption_version": NUMBER,
    "deletion_allowed": FLAG,
    "exportable": Values((ABSENT, ABSENT, False, True)),
    "allow_plaintext_backup": Values((ABSENT, ABSENT, False, True)),
    "auto_rotate_period": PERIOD,
    **UNDEFINED,
}
VERSIONS = ("1", "2", "3", "4")
"""The fields of `keys`, whose values are times and public keys."""
MOUNT = ("accessor", "uuid", "running_plugin_version")

ACCEPTED = (
    Accepted("type", lambda e: e.node.ok and e.body.get("type") in ("ml-dsa", "", None) and not e.vault.ok),
    Accepted("key_size", lambda e: e.node.ok and e.vault_says("invalid key size for HMAC")),
    Accepted("key_size", lambda e: e.node.ok and not e.vault.ok and e.body.get("key_size") == 32),
    Accepted("auto_rotate_period", lambda e: e.node.ok and e.vault_says("at least an hour")),
    Accepted("keys", lambda e: e.node.ok and e.vault.ok and _differs_by_versions(e), "`keys` lists its versions"),
    Accepted(
        "null", lambda e: "/config" in e.path and None in e.body.values(), "`null` leaves a setting as it is"
    ),
    Accepted("backup_info", lambda e: e.node.ok and "backup_info" in (e.vault.data or {}), "no `backup_info`"),
    Accepted("after", lambda e: e.node.ok and bool({"after", "limit"} & e.body.keys())),
    Accepted("format", lambda e: "format" in e.body),
    Accepted("derived", lambda e: e.node_says("derives a key pair"), "and its `public-key` cannot be exported"),
)
INCIDENTAL = (
    "batch_input of MOUNT/encrypt/{name}",
    "POST MOUNT/encrypt/{name}",
    "POST sys/mounts/{path+}",
    "POST sys/mounts/{path+}/tune",
)


def _differs_by_versions(exchange):
    """Vault lists no versions of a key of type hmac."""
    ours = exchange.node.data or {}
    return ours.get("type") == "hmac" and exchange.vault.data == {k: v for k, v in ours.items() if k != "keys"}


async def generate(run):
    for step in (_create, _configure, _export, _certify, _mount):
        await step(run)


async def _create(run):
    for number, body in enumerate(bodies(run.random, CREATE, 30 * run.scale)):
        await run.compare("POST", f"transit/keys/{run.name_key(number)}", body, VERSIONS)
    path = f"transit/keys/{await run.create_key('life', 2)}"
    for body in ({}, *({name: "x"} for name in MANAGED)):
        await run.compare("POST", f"transit/keys/{await run.create_key(len(str(body)), 1)}/rotate", body, VERSIONS)
    for method, end, body in (
        *(("POST", "", {"type": "ed25519"}), ("DELETE", "", {}), ("POST", "/config", {"deletion_allowed": True})),
        *(("DELETE", "", {}), ("DELETE", "", {}), ("GET", "", {}), ("POST", "/rotate", {})),
        *(
            ("POST", "/config", {"exportable": True}),
            ("POST", "/trim", {}),
            ("POST", "", {}),
            ("GET", "/trim", {}),
        ),
    ):
        await run.compare(method, path + end, body, VERSIONS)


async def _configure(run):
    name = None
    for number, body in enumerate(bodies(run.random, CONFIG, 30 * run.scale)):
        name = name or await run.create_key(f"config-{number}")
        changed = await run.compare("POST", f"transit/keys/{name}/config", body, VERSIONS)
        # After a refusal Vault's cache may keep a part of the change.
        if not (changed.vault.ok and changed.node.ok) or None in body.values():
            name = None
        elif number % 2:
            least = run.random.choice((*NUMBER.usual, 1, 2, "2", -1, 4))
            body = {} if least is ABSENT else {"min_available_version": least}
            await run.compare("POST", f"transit/keys/{name}/trim", body, VERSIONS)


async def _export(run):
    for kind in dict.fromkeys((*TYPES, *SIGNING)):
        settings = {"key_size": 48} if kind == "hmac" else {"derived": kind == "ed25519"}
        name = await run.share_key(f"export-{kind}", 2, type=kind, **settings)
        for export in ("encryption-key", "signing-key", "hmac-key", "public-key", "certificate-chain", "cmac-key"):
            end = run.random.choice(("", "", "/1", "/v2", "/latest"))
            await run.compare("GET", f"transit/export/{export}/{name}{end}")
    await run.compare("POST", f"transit/keys/{name}/config", {"min_decryption_version": 2}, VERSIONS)
    for end in ("", "/0", "/1", "/3", "/first", "-missing"):
        await run.compare("GET", f"transit/export/signing-key/{name}{end}")
    await run.compare("GET", f"transit/export/signing-key/{name}", {"format": "der"})
    await run.compare("GET", f"transit/export/hmac-key/{await run.create_key('closed', 1)}")
    derived = await run.create_key("derived", 1, type="ed25519", derived=True)
    for context in ("", "YQ==", "!"):
        await run.compare("GET", f"transit/keys/{derived}", {"context": context}, VERSIONS)


async def _certify(run):
    authority = Ed25519PrivateKey.generate()
    subject = x509.Name.from_rfc4514_string("CN=releases,O=Example")
    names = x509.SubjectAlternativeName([x509.DNSName("releases.example")])
    template = x509.CertificateSigningRequestBuilder(subject).add_extension(names, False).sign(authority, None)
    chain = ""
    template = template.public_bytes(Encoding.PEM).decode()
    for kind in SIGNING:
        name = await run.share_key(f"certified-{kind}", 2, type=kind)
        path = f"transit/keys/{name}"
        version = run.random.choice((1, 2))
        made = await run.compare("POST", f"{path}/csr", {"csr": template, "version": version}, ("csr",))
        theirs, ours = (x509.load_pem_x509_csr(each.data["csr"].encode()) for each in (made.vault, made.node))
        is_same = ours.tbs_certrequest_bytes == theirs.tbs_certrequest_bytes
        is_same &= ours.signature_algorithm_oid == theirs.signature_algorithm_oid
        run.require(is_same and ours.is_signature_valid, made, "the requests differ")
        now = datetime.now(UTC)
        builder = x509.CertificateBuilder(subject, subject, ours.public_key(), 1, now, now + timedelta(days=1))
        certificate = builder.add_extension(x509.BasicConstraints(False, None), True).sign(authority, None)
        for given in (chain, "nonsense", chain := certificate.public_bytes(Encoding.PEM).decode()):
            await run.compare("POST", f"{path}/set-certificate", {"certificate_chain": given, "version": version})
        await run.compare("GET", f"transit/export/certificate-chain/{name}/{version}")
    for body in ({}, {"csr": "nonsense"}, {"version": 3}):
        await run.compare("POST", f"{path}/csr", body, ("csr",))
    await run.compare("POST", f"transit/keys/{await run.create_key('uncertified', 1)}/csr")


async def _mount(run):
    path = run.name_key("team/prod")
    mount = f"sys/mounts/{path}"
    config = {"default_lease_ttl": "1h", "listing_visibility": "hidden"}
    engine = {"type": "transit", "description": "Keys", "seal_wrap": True, "config": config}
    for method, target, body in (
        *(("GET", mount, {}), ("GET", f"{mount}/tune", {}), ("LIST", f"{path}/keys", {}), ("DELETE", mount, {})),
        *(("POST", each, engine) for each in (mount, mount, f"{mount}/below", mount.rpartition("/")[0])),
        *(("POST", f"sys/mounts/{each}", engine) for each in ("sys/x", "auth/x", "cubbyhole", "transit/x")),
        *(("GET", mount, {}), ("POST", f"{mount}/tune", {"max_lease_ttl": 86400, "description": ""})),
        *(("GET", f"{mount}/tune", {}), ("LIST", f"{path}/keys", {}), ("POST", f"{path}/keys/B", {})),
        *(("POST", f"{path}/keys/a", {}), ("LIST", f"{path}/keys/", {}), ("GET", f"{path}/keys", {"list": "1"})),
        *(("LIST", f"{path}/keys", {"after": "B", "limit": 1}), ("GET", f"{path}/keys", {})),
        *(("POST", f"{path}/cache-config", {"size": size}) for size in (5, -1, 0, "50")),
        *(("GET", f"{path}/cache-config", {}), ("POST", f"{path}/config/keys", {"disable_upsert": True})),
        *(("GET", f"{path}/config/keys", {}), ("POST", f"{path}/encrypt/new", {"plaintext": ""})),
        *(("DELETE", mount, {}), ("GET", f"{path}/keys/a", {}), ("POST", mount, {"type": "transit"})),
        *(("GET", f"{path}/keys/a", {}), ("GET", f"{path}/config/keys", {}), ("GET", mount, {})),
    ):
        await run.compare(method, target, body, (*VERSIONS, *MOUNT))
