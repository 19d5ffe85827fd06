"""`encrypt`, `decrypt`, `rewrap` and `datakey`. With a shared key, each server decrypts what the other made."""

from differential.run import Accepted, PerServer
from differential.signing import ODD_BATCHES
from differential.values import (
    ABSENT,
    FLAG,
    ODD_BASE64,
    REFERENCE,
    UNDEFINED,
    VERSION,
    WRONG_TYPES,
    Values,
    bodies,
    data,
    draw,
)

CONTEXT = "dGVuYW50IDQy"
TYPES = ("aes128-gcm96", "aes256-gcm96", "chacha20-poly1305")
PADDING = Values(odd=("oaep", "pkcs1v15", "OAEP", "", None, *WRONG_TYPES))
COMMON = {
    "context": Values((CONTEXT,), (*ODD_BASE64, data(2_000))),
    "associated_data": Values((ABSENT, ABSENT, ABSENT, "b3JkZXIgMTc="), ODD_BASE64),
    "nonce": Values(odd=(data(12), "", None, "!")),
    **UNDEFINED,
}
NOT_IN_VAULT = {"associated_data": Values(odd=("b3JkZXIgMTc=", "", None))}
PARTIAL = {"partial_failure_response_code": Values(odd=(207, "200", 0, 600, -1, None, "x"))}
CIPHERTEXT = Values(odd=(None, "", "AAAA", "vault:v1", "vault:v1:", "vault:v1:!", "vault:v9:AAAA", *WRONG_TYPES))
ENCRYPT = {
    "plaintext": Values((data(0, 1, 32, 150),), (*ODD_BASE64, data(300), data(200_000))),
    "key_version": VERSION,
    "padding_scheme": PADDING,
    "iv": Values(odd=(data(16), "", "!")),
    **COMMON,
}
UPSERT = {
    "type": Values((ABSENT, *TYPES), ("rsa-2048", "ed25519", "hmac", "", None, "des", *WRONG_TYPES)),
    "convergent_encryption": FLAG,
}
DECRYPT = {"ciphertext": CIPHERTEXT, "padding_scheme": PADDING, **COMMON}
REWRAP = {
    "ciphertext": CIPHERTEXT,
    "key_version": VERSION,
    "decrypt_padding_scheme": PADDING,
    "encrypt_padding_scheme": PADDING,
    **COMMON,
    **NOT_IN_VAULT,
}
DATA_KEY = {
    "bits": Values((ABSENT, 128, 256, 512), ("512", 0, 192, None, "", -256, *WRONG_TYPES)),
    "key_version": VERSION,
    "padding_scheme": PADDING,
    **COMMON,
    **NOT_IN_VAULT,
}


def binds_unlike_vault(exchange):
    """Vault makes a data key without the associated data, and so tries to decrypt for a rewrap."""
    if "/rewrap/" in exchange.path:
        return exchange.vault_says("message authentication failed") or exchange.node_says("associated_data")
    return "/datakey/" in exchange.path


def binds_context(exchange):
    """The node refuses a context that Vault ignores: with RSA, or because the ciphertext has another."""
    if is_shared(exchange.path):
        return False
    if exchange.node_says("context: is not supported by"):
        return any(exchange.values("context"))
    return exchange.path.endswith("-plain") and exchange.node_says("does not verify")


def takes_default(name):
    return Accepted(name, lambda e: e.node.ok and not e.vault.ok and e.body.get(name, "given") in ("", None))


ACCEPTED = (
    *map(takes_default, ("type", "bits", "padding_scheme")),
    *(
        Accepted(name, lambda e, name=name: e.node_says(f"{name}: must be oaep") and "pkcs1v15" in e.values(name))
        for name in ("padding_scheme", "decrypt_padding_scheme", "encrypt_padding_scheme")
    ),
    *(
        Accepted(name, lambda e, name=name: e.vault.ok and e.vault_says(name) and e.node_says(name))
        for name in ("padding_scheme", "associated_data")
    ),
    *(
        Accepted(name, lambda e, name=name: "oaep" in e.values(name) and e.vault_says("unsupported key type"))
        for name in ("padding_scheme", "decrypt_padding_scheme", "encrypt_padding_scheme")
    ),
    Accepted("associated_data", lambda e: is_shared(e.path) and e.node_says("would reuse a nonce")),
    Accepted("associated_data", lambda e: binds_unlike_vault(e) and any(e.values("associated_data"))),
    Accepted("context", binds_context),
    Accepted("batch_input", lambda e: e.vault.status == 500 and e.vault_says("failed to parse batch input")),
    Accepted("batch_input", lambda e: e.vault.status == 500 and bool(e.items) and bool(e.node.problems)),
    Accepted(
        "batch_input",
        lambda e: e.vault_says("key not found") and bool(e.items) and len(e.node.problems) == len(e.items),
    ),
    Accepted("batch_input", lambda e: e.vault_says("context should be set either in all")),
    Accepted(
        "partial_failure_response_code",
        lambda e: "/rewrap/" in e.path and e.body.get("partial_failure_response_code") in (207, "x"),
    ),
)


async def generate(run):
    keys = [await run.share_key("rsa", type="rsa-2048"), await run.create_key("own-rsa", type="rsa-2048")]
    modes = {"plain": {}, "derived": {"derived": True}}
    modes["convergent"] = {"derived": True, "convergent_encryption": True}
    for kind in TYPES:
        for mode, settings in modes.items():
            keys.append(await run.share_key(f"{kind}-{mode}", type=kind, **settings))
            keys.append(await run.create_key(f"own-{kind}-{mode}", type=kind, **settings))
    keys += [limited := await run.share_key("limited"), await run.share_key("signer", type="ed25519")]
    for ask in (run.ask_vault, run.ask_node):
        limits = {"min_decryption_version": 2, "min_encryption_version": 3}
        assert (await ask("POST", f"transit/keys/{limited}/config", limits)).ok

    for body in requests(run, ENCRYPT, UPSERT | PARTIAL, 100):
        await produce(run, "encrypt", run.random.choice(keys), body)
    for number, body in enumerate(bodies(run.random, UPSERT | {"context": Values((ABSENT, CONTEXT))}, 15)):
        await upsert(run, run.name_key(f"own-new-{number}"), body | {"plaintext": "aGk="})
    keys.append(run.name_key("missing"))
    for body in bodies(run.random, DATA_KEY, 40 * run.scale):
        kind = run.random.choice(("plaintext", "wrapped") * 10 + ("both",))
        await produce(run, f"datakey/{kind}", run.random.choice(keys), body)
    for path, fields in (("decrypt", DECRYPT), ("rewrap", REWRAP)):
        for body in requests(run, fields, PARTIAL, 60):
            await consume(run, path, run.random.choice(keys), body)


def requests(run, item_fields, shared, count):
    """Yields single requests, batches with each odd value in some item, and malformed batches."""
    yield from bodies(run.random, item_fields | shared, count * run.scale)
    of_items = item_fields | {"reference": REFERENCE}
    for odd in bodies(run.random, of_items, 20 * run.scale):
        items = [odd, *(draw(run.random, of_items, odd=0) for _ in range(run.random.randrange(3)))]
        yield draw(run.random, shared) | {"batch_input": run.random.sample(items, len(items))}
    for body in bodies(run.random, shared, 0):
        items = [draw(run.random, of_items, odd=0) | change for change in ({}, {"context": "!"})]
        yield draw(run.random, item_fields, odd=0) | body | {"batch_input": items}
    for batch in ODD_BATCHES:
        yield draw(run.random, item_fields, odd=0) | {"batch_input": batch}


def is_shared(key):
    return "-own-" not in key


async def produce(run, path, key, body):
    """Compares a request that makes ciphertexts, and then what they decrypt to."""
    is_fixed = is_shared(key) and key.endswith("convergent") and "datakey" not in path
    made = await run.compare(
        "POST", f"transit/{path}/{key}", body, ("plaintext", "" if is_fixed else "ciphertext")
    )
    if made.vault.ok != made.node.ok:
        return made
    for item, theirs, ours in zip(made.items or [made.body], made.vault.results, made.node.results, strict=False):
        if "ciphertext" not in theirs or "ciphertext" not in ours:
            continue
        order = (ours, theirs) if is_shared(key) else (theirs, ours)
        bound = {name: item[name] for name in ("context", "associated_data") if name in item}
        bound["ciphertext"] = PerServer(*(each["ciphertext"] for each in order))
        request = "POST", f"transit/decrypt/{key}", bound
        found = [(await ask(*request)).data for ask in (run.ask_vault, run.ask_node)]
        run.require(None not in found, made, "a new ciphertext does not decrypt")
        if "datakey" not in path:
            run.require(found[0] == found[1], made, "the new ciphertexts have different plaintexts")
        elif "plaintext" in ours:
            expected = [{"plaintext": each["plaintext"]} for each in order]
            run.require(found == expected, made, "a data key is not the encrypted one")
    return made


async def upsert(run, key, body):
    made = await produce(run, "encrypt", key, body)
    if made.vault.ok and made.node.ok:
        found = [(await ask("GET", f"transit/keys/{key}")).data for ask in (run.ask_vault, run.ask_node)]
        settings = [(each["type"], bool(each.get("convergent_encryption"))) for each in found]
        run.require(settings[0] == settings[1], made, "the new keys differ")
        run.require(found[1]["derived"] == settings[1][1], made, "only a convergent key is to be derived")


async def consume(run, path, key, body):
    """Gives each item without a ciphertext a real one, mostly with the item's own context and associated data."""
    batch = body.get("batch_input")
    for item in batch if isinstance(batch, list) else [body]:
        if isinstance(item, dict) and "ciphertext" not in item and not key.endswith("missing"):
            request = {"plaintext": "aGk=", "context": CONTEXT, "key_version": run.random.choice((1, 2, 3))}
            if run.random.random() < 0.9:
                request |= {name: item[name] for name in ("context", "associated_data") if name in item}
            theirs = await run.ask_vault("POST", f"transit/encrypt/{key}", request)
            ours = theirs if is_shared(key) else await run.ask_node("POST", f"transit/encrypt/{key}", request)
            if theirs.ok and ours.ok:
                item["ciphertext"] = PerServer(theirs.data["ciphertext"], ours.data["ciphertext"])
        if isinstance(item, dict):
            item.setdefault("ciphertext", "vault:v1:" + "A" * 120)
    if path == "rewrap":
        await produce(run, path, key, body)
    else:
        await run.compare("POST", f"transit/decrypt/{key}", body)
