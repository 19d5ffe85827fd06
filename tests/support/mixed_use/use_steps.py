"""Steps that use keys. What one API has made, the other must accept."""

import hmac
from base64 import b64decode

from cryptography.hazmat.primitives.serialization import load_der_public_key

from mixed_use.frontends import encoded
from mixed_use.keys import AES, ED25519, HMAC, KEM, Product
from mixed_use.walk import StepOver, step
from qkms_client import QkmsError, batch

CONTEXT = {"tenant": "acme"}
OF_PROOFS = {HMAC: ("mac", "verify_mac", "hmac", "hmac"), ED25519: ("sign", "verify", "sign", "signature")}
"""The SDK's methods that make and check one, and transit's path and field."""


def split(text):
    """Returns the version and the bytes of `vault:v1:...`."""
    _, version, data = text.split(":")
    return int(version[1:]), b64decode(data)


def join(product):
    return f"vault:v{product.number}:{encoded(product.output)}"


def keep(walk, key, number, data, output, context=None):
    walk.products.append(
        Product(key.name, key.algorithm, number, key.materials[number], data, output, context or {})
    )


def pick_product(walk, *algorithms):
    """Returns one, and the present key of its name, which may have other material."""
    product = walk.pick(each for each in walk.products if each.algorithm in algorithms and each.name in walk.keys)
    return product, walk.keys[product.name]


def refuse_protection(key, number=0, context=CONTEXT, algorithm=None):
    refusals = key.list_refusals(number or key.primary, protects=True, algorithm=algorithm)
    if key.needs_context and not context:
        refusals.add("INVALID_FIELD")
    return refusals


def refuse_reading(key, product, context):
    refusals = key.list_refusals(product.number, algorithm=product.algorithm)
    if key.materials.get(product.number) is not product.material or context != product.context:
        refusals.add("CIPHERTEXT_REJECTED")
    return refusals


def is_native(key, number):
    """Otherwise it has Vault's format, with which gRPC only decrypts."""
    return not key.materials[number].seen.get("format")


@step(10)
async def encrypt(walk):
    key = walk.pick_key(AES, AES, KEM)
    caller = walk.pick_caller()
    data = walk.rng.randbytes(20)
    context, way = walk.pick(({}, CONTEXT)), walk.pick(("encrypt", "batch", "data_key"))
    if not is_native(key, key.primary):
        raise StepOver

    async def call():
        if way == "data_key":
            made = await caller.sdk.generate_data_key(key.name, context=context)
            return made, bytes(made.plaintext)
        if way == "encrypt":
            return await caller.sdk.encrypt(key.name, data, context=context), data
        [made] = await caller.sdk.batch([batch.encrypt(key.name, data, context=context)])
        if isinstance(made, QkmsError):
            raise made
        return made, data

    denied = walk.deny(caller, key.name, f"crypto.{way.replace('batch', 'encrypt')}", context=context)
    made, data = await walk.expect(call(), denied or refuse_protection(key, 0, context, AES))
    assert made.version == key.primary
    keep(walk, key, made.version, data, made.ciphertext, context)


@step(8)
async def encrypt_in_transit(walk):
    key = walk.pick_key(AES)
    caller = walk.pick_caller(tokens=True)
    data = walk.rng.randbytes(20)
    number = walk.pick_number(key) if walk.chance(0.4) else 0
    if is_data_key := not number and walk.chance(0.3):
        call = walk.vault(caller, key.path("datakey/plaintext"))
    else:
        call = walk.vault(caller, key.path("encrypt"), plaintext=encoded(data), key_version=number)
    denied = walk.deny(caller, key.name, "crypto.data_key" if is_data_key else "crypto.encrypt")
    made = await walk.expect(call, denied or refuse_protection(key, number, {}))
    used, output = split(made["ciphertext"])
    assert used == (number or key.primary)
    keep(walk, key, used, b64decode(made["plaintext"]) if is_data_key else data, output)


@step(14)
async def decrypt(walk):
    product, key = pick_product(walk, AES)
    context = product.context if walk.chance(0.9) else walk.pick(({}, {"tenant": "other"}))
    in_transit = not context and (walk.chance(0.5) or "format" in product.material.seen)
    caller = walk.pick_caller(tokens=in_transit)
    if not in_transit and not (is_native(key, product.number) and "format" not in product.material.seen):
        raise StepOver
    refusals = walk.deny(caller, key.name, "crypto.decrypt", context=context) or refuse_reading(
        key, product, context
    )
    if in_transit:
        found = await walk.expect(walk.vault(caller, key.path("decrypt"), ciphertext=join(product)), refusals)
        assert b64decode(found["plaintext"]) == product.data
    else:
        found = await walk.expect(caller.sdk.decrypt(key.name, product.output, context=context), refusals)
        assert (found.plaintext, found.version) == (product.data, product.number)


@step(4)
async def rewrap(walk):
    product, key = pick_product(walk, AES)
    is_vaults = "format" in product.material.seen or not (
        is_native(key, product.number) and is_native(key, key.primary)
    )
    if is_vaults and product.context:
        raise StepOver
    context = product.context
    in_transit = is_vaults or (not product.context and walk.chance(0.5))
    caller = walk.pick_caller(tokens=in_transit)
    refusals = refuse_reading(key, product, context) | refuse_protection(key, 0, context)
    refusals = walk.deny(caller, key.name, "crypto.rewrap", context=context) or refusals
    if in_transit:
        made = await walk.expect(walk.vault(caller, key.path("rewrap"), ciphertext=join(product)), refusals)
        number, output = split(made["ciphertext"])
    else:
        made = await walk.expect(caller.sdk.rewrap(key.name, product.output, context=context), refusals)
        number = made.version
        output = made.ciphertext
    assert number == key.primary
    keep(walk, key, number, product.data, output, context)


@step(7)
async def sign_or_mac(walk):
    key = walk.pick_key(HMAC, ED25519)
    data = walk.rng.randbytes(20)
    in_transit = walk.chance(0.5)
    caller = walk.pick_caller(tokens=in_transit)
    number = walk.pick_number(key) if walk.chance(0.4) else 0
    method, _, path, field = OF_PROOFS[key.algorithm]
    refusals = refuse_protection(key, number)
    if not in_transit and number not in (0, key.primary) and not key.allows_older:
        refusals.add("VERSION_CONFLICT")
    refusals = walk.deny(caller, key.name, f"crypto.{method}") or refusals
    if in_transit:
        call = walk.vault(caller, key.path(path), input=encoded(data), key_version=number)
        used, output = split((await walk.expect(call, refusals))[field])
    else:
        made = await walk.expect(getattr(caller.sdk, method)(key.name, data, version=number or None), refusals)
        used = made.version
        output = getattr(made, "mac" if key.algorithm == HMAC else "signature")
    assert used == (number or key.primary)
    seen = key.materials[used].seen
    if key.algorithm == HMAC and "secret" in seen:
        assert output == hmac.digest(seen["secret"], data, "sha256")
    if "public" in seen:
        load_der_public_key(seen["public"]).verify(output, data)
    keep(walk, key, used, data, output)


@step(7)
async def verify(walk):
    (product, key) = pick_product(walk, HMAC, ED25519)
    in_transit = walk.chance(0.5)
    if key.algorithm != product.algorithm:
        raise StepOver
    caller = walk.pick_caller(tokens=in_transit)
    data = product.data if walk.chance(0.8) else b"altered"
    _, method, _, field = OF_PROOFS[key.algorithm]
    refusals = walk.deny(caller, key.name, f"crypto.{method}") or key.list_refusals(product.number)
    if in_transit:
        call = walk.vault(caller, key.path("verify"), input=encoded(data), **{field: join(product)})
        is_valid = (await walk.expect(call, refusals))["valid"]
    else:
        call = getattr(caller.sdk, method)(key.name, data, product.output, version=product.number)
        is_valid = (await walk.expect(call, refusals)).valid
    assert is_valid == (data == product.data and key.materials[product.number] is product.material)


@step(2)
async def get_public_key(walk):
    key = walk.pick_key(ED25519)
    caller = walk.pick_caller()
    number = walk.pick(n for n, version in enumerate(key.versions, 1) if version.state != "PRE_ACTIVATION")
    refusals = walk.deny(caller, key.name, "crypto.public_key") or key.list_refusals(number)
    key.asked = 0  # It postpones no erasure.
    found = await walk.expect(caller.sdk.get_public_key(key.name, version=number), refusals)
    assert key.materials[number].agrees("public", found.public_key)


@step(3)
async def encapsulate_and_decapsulate(walk):
    key = walk.pick_key(KEM)
    caller = walk.pick_caller()
    if walk.chance(0.5):
        refusals = walk.deny(caller, key.name, "crypto.encapsulate") or refuse_protection(key)
        made = await walk.expect(caller.sdk.encapsulate(key.name), refusals)
        assert made.version == key.primary
        keep(walk, key, made.version, bytes(made.shared_secret), made.ciphertext)
    product, key = pick_product(walk, KEM)
    refusals = walk.deny(caller, key.name, "crypto.decapsulate") or key.list_refusals(product.number)
    found = await walk.expect(caller.sdk.decapsulate(key.name, product.output, version=product.number), refusals)
    assert found.shared_secret == product.data


@step(2)
async def derive(walk):
    """A named version derives what it has derived before, as long as it decrypts."""
    key = walk.pick_key(AES, origins=("native",))
    caller = walk.pick_caller()
    number = walk.pick_number(key) if walk.chance(0.5) else 0
    refusals = key.list_refusals(number) if number else refuse_protection(key)
    refusals = walk.deny(caller, key.name, "crypto.derive", context=CONTEXT) or refusals
    made = await walk.expect(caller.sdk.derive_key(key.name, CONTEXT, version=number or None), refusals)
    assert made.version == (number or key.primary)
    assert key.materials[made.version].agrees("derived", bytes(made.key))


@step(1)
async def use_a_missing_key(walk):
    caller = walk.pick_caller()
    refusals = walk.deny(caller, "app.missing", "crypto.encrypt") or "KEY_NOT_FOUND"
    await walk.expect(caller.sdk.encrypt("app.missing", b"data"), refusals)
