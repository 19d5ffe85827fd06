"""`backup`, `restore`, `wrapping_key`, `import`, `import_version` and `byok-export`."""

from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
    load_pem_public_key,
)

from differential.run import Accepted, PerServer
from differential.values import ABSENT, UNDEFINED, WRONG_TYPES, Values, bodies
from protocols.vault_backups import text
from qkms.crypto.wrapping import wrap_rsa_aes

FLAG = Values((ABSENT, True, False), ("true", "maybe", None))
HASH = Values((ABSENT, "SHA256", "sha256"), ("SHA1", "MD5", "", *WRONG_TYPES))
SIGNER = ec.generate_private_key(ec.SECP256R1())
SIGNER_PUBLIC = SIGNER.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()
SETTINGS = ("type", "derived", "exportable", "allow_plaintext_backup", "imported_key", "auto_rotate_period")
ACCEPTED = (
    Accepted("public_key", lambda e: e.node_says("public_key: ") or "only a public key" in str(e.node.warnings)),
    Accepted("derived", lambda e: e.node_says("derived: is supported only")),
)
INCIDENTAL = ("GET MOUNT/keys/{name}",)


async def generate(run):
    read = await run.compare("GET", "transit/wrapping_key", varying=("public_key",))
    keys = [load_pem_public_key(reply.data["public_key"].encode()) for reply in (read.vault, read.node)]

    def wrap(material):
        return PerServer(*(text(wrap_rsa_aes(key, material)) for key in keys))

    private = SIGNER.private_bytes(Encoding.DER, PrivateFormat.PKCS8, NoEncryption())
    odd = (wrap(run.random.randbytes(16)), wrap(private), "AAAA", "?", "", ABSENT)
    material = {
        "ciphertext": Values((wrap(run.random.randbytes(32)),), odd),
        "hash_function": HASH,
        "public_key": Values((ABSENT,), (SIGNER_PUBLIC, "")),
        **UNDEFINED,
    }
    await generate_imports(run, material)
    await generate_restores(run)
    await generate_exports(run, read.vault.data["public_key"])


async def generate_imports(run, material):
    fields = {
        **material,
        **dict.fromkeys(("allow_rotation", "derived", "exportable", "allow_plaintext_backup"), FLAG),
        "type": Values((ABSENT, "hmac", "chacha20-poly1305"), ("AES256-GCM96", "ecdsa-p256", "ed25519", "des")),
        "auto_rotate_period": Values((ABSENT, 0, "24h"), ("1m", "soon")),
        "context": Values((ABSENT, "AAAA"), ()),
        "convergent_encryption": Values((ABSENT,), (True,)),
    }
    imported = []
    for number, body in enumerate(bodies(run.random, fields, 30 * run.scale)):
        path = f"transit/keys/{run.name_key(f'import-{number}')}"
        made = await run.compare("POST", f"{path}/import", body)
        if made.vault.ok and made.node.ok:
            imported.append(path)
            shown = [(await ask("GET", path)).data for ask in (run.ask_vault, run.ask_node)]
            run.require(all(shown[0][name] == shown[1][name] for name in SETTINGS), made, "the settings differ")
    await run.compare("POST", f"{imported[0]}/import", {"ciphertext": material["ciphertext"].usual[0]})
    others = [f"transit/keys/{name}" for name in (await run.create_key("generated"), "missing")]
    for body in bodies(run.random, {**material, "version": Values((ABSENT,), (1,))}, 10 * run.scale):
        await run.compare("POST", f"{run.random.choice([*imported[:6], *others])}/import_version", body)


async def generate_restores(run):
    name = await run.share_key("backed-up")
    closed = await run.create_key("closed", exportable=True)
    backup = (await run.compare("GET", f"transit/backup/{name}", varying=("backup",))).vault.data["backup"]
    for other in (closed, "missing"):
        await run.compare("GET", f"transit/backup/{other}")
    fields = {
        "backup": Values((backup,), (backup[:-40], "", "?", text(b"[]"), ABSENT, *WRONG_TYPES)),
        "force": FLAG,
        "name": Values((ABSENT,), (run.name_key("named"), "")),
        **UNDEFINED,
    }
    for number, body in enumerate(bodies(run.random, fields, 15 * run.scale)):
        await run.compare(
            "POST", "transit/restore" + run.random.choice(("", f"/{name}", f"/{name}-{number}")), body
        )


async def generate_exports(run, public_key):
    destination = run.name_key("destination")
    source = await run.share_key("source")
    await run.compare("POST", f"transit/keys/{destination}/import", {"type": "rsa-4096", "public_key": public_key})
    ends = ("", "", "/latest", "/v2", "/1", "/0", "/9", "/first")
    pairs = (*[f"{destination}/{source}"] * 6, f"missing/{source}", f"{destination}/missing", f"{source}/{source}")
    fields = {"hash": Values((ABSENT, "SHA512"), ("MD5",)), "version": Values((ABSENT,), ("2",))}
    for query in bodies(run.random, fields, 15 * run.scale):
        path = f"transit/byok-export/{run.random.choice(pairs)}{run.random.choice(ends)}"
        await run.compare("GET", path, query, varying=("1", "2", "3"))
