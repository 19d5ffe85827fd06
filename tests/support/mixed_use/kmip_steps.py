"""Steps of a KMIP client. The other steps manage and use its objects too."""

from functools import partial

from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from ledgers.key_model import ENDED
from mixed_use.keys import DEFAULT_GRACE_MS
from mixed_use.lifecycle_steps import add_key, compare, draw_name
from mixed_use.use_steps import refuse_protection
from mixed_use.walk import DENIED, ERASING_MS, step
from protocols.kmip_requests import EVERY_USE, Date, key_block, read, registration, template
from qkms_node.frontends.kmip.enumerations import Algorithm, ObjectType, Operation, RevocationReason
from qkms_node.frontends.kmip.tags import Tag

ANY_OBJECT = "kmip-"
ACTIVE = 2
DEACTIVATED = 3
COMPROMISED = 4


def pick_object(walk):
    return walk.pick_key(origins=("kmip",))


@step(2)
async def create_an_object(walk):
    draw_name(walk)
    secret = walk.rng.randbytes(32) if walk.chance(0.4) else None
    caller = walk.operator
    if not walk.deny(service := walk.pick_caller(), ANY_OBJECT, "keys.create", "keys.import") and not any(
        "*1" in rule.keys for rules in walk.access.policies.values() for rule in rules
    ):
        caller = service  # the id is random, so no other pattern may depend on it
    attributes = {"activation_date": Date(1), "cryptographic_usage_mask": EVERY_USE}
    if secret:
        content = {"key_block": key_block(secret, algorithm=Algorithm.AES, bits=256)}
        call = walk.kmip(
            caller, Operation.REGISTER, **registration(ObjectType.SYMMETRIC_KEY, content, **attributes)
        )
    else:
        given = template(cryptographic_algorithm=Algorithm.AES, cryptographic_length=256, **attributes)
        call = walk.kmip(caller, Operation.CREATE, object_type=ObjectType.SYMMETRIC_KEY, template_attribute=given)
    name = read(await walk.expect(call), Tag.UNIQUE_IDENTIFIER)
    key = add_key(walk, name, caller, origin="kmip", exportable=True)
    key.materials[1].seen.update({"secret": secret} if secret else {})
    await compare(walk, key)


@step(3)
async def get_an_object(walk):
    """Get also returns a compromised one."""
    key = pick_object(walk)
    caller = walk.pick_caller()
    refusals = walk.deny(caller, key.name, "keys.export") or key.list_refusals(1) - {"VERSION_COMPROMISED"}
    found = await walk.expect(walk.kmip(caller, Operation.GET, key), refusals)
    assert key.materials[1].agrees("secret", read(found, Tag.KEY_MATERIAL))


@step(3)
async def encrypt_and_decrypt_with_an_object(walk):
    """The result is standard AES-GCM."""
    key = pick_object(walk)
    caller = walk.pick_caller()
    data = walk.rng.randbytes(20)
    seen = key.materials[1].seen
    if "kmip" not in seen or walk.chance(0.5):
        refusals = deny_unless_exported(walk, caller, key, "crypto.encrypt") or refuse_protection(key)
        made = await walk.expect(walk.kmip(caller, Operation.ENCRYPT, key, data=data), refusals)
        tags = Tag.DATA, Tag.IV_COUNTER_NONCE, Tag.AUTHENTICATED_ENCRYPTION_TAG
        seen["kmip"] = data, *(read(made, tag) for tag in tags)
    data, ciphertext, nonce, tag = seen["kmip"]
    if "secret" in seen:
        assert AESGCM(seen["secret"]).decrypt(nonce, ciphertext + tag, None) == data
    refusals = deny_unless_exported(walk, caller, key, "crypto.decrypt") or key.list_refusals(1)
    fields = {"data": ciphertext, "iv_counter_nonce": nonce, "authenticated_encryption_tag": tag}
    assert read(await walk.expect(walk.kmip(caller, Operation.DECRYPT, key, **fields), refusals), Tag.DATA) == data


def deny_unless_exported(walk, caller, key, action):
    """`keys.export` stands in for an action that no rule allows or denies."""
    if walk.access.decide(caller.principal, action, key.name, key.creator, ()) is False:
        return DENIED
    return walk.deny(caller, key.name, action) and walk.deny(caller, key.name, "keys.export")


@step(1.5)
async def revoke_an_object(walk):
    key = pick_object(walk)
    is_compromised = walk.chance(0.3)
    reason = RevocationReason.KEY_COMPROMISE if is_compromised else RevocationReason.SUPERSEDED
    call = walk.kmip(walk.operator, Operation.REVOKE, key, revocation_reason={"revocation_reason_code": reason})
    has_ended = key.versions[0].state in ENDED
    if not has_ended:
        await walk.expect(call, key.compromise(1) if is_compromised else key.deactivate(1))
        await compare(walk, key)
    else:
        call.close()


@step(1.5)
async def destroy_an_object(walk):
    key = pick_object(walk)
    version = key.versions[0]
    is_refused = version.state in ENDED or not (version.deactivated or version.compromised)
    refusals = {"ILLEGAL_TRANSITION", "VERSION_DESTROYED"} if is_refused else ()
    refusals = refusals or key.destroy(1, DEFAULT_GRACE_MS, walk.now_ms)
    await walk.expect(walk.kmip(walk.operator, Operation.DESTROY, key), refusals)
    walk.add_bound(key.versions[0].destroy_ms, partial(compare, walk, key), ERASING_MS)
    await compare(walk, key)


@step(2)
async def locate_objects(walk):
    """Locate finds those that the caller may list, and that are not destroyed."""
    caller = walk.pick_caller()
    objects = [key for key in walk.keys.values() if key.origin == "kmip"]
    kept = [key for key in objects if key.versions[0].state not in ENDED]
    if visible := {key.name for key in kept if not walk.deny(caller, key.name, "keys.list")}:
        found = await walk.expect(walk.kmip(caller, Operation.LOCATE))
        assert {item.value for item in found.all(Tag.UNIQUE_IDENTIFIER)} - walk.forgotten == visible


@step(2)
async def read_an_objects_state(walk):
    key = walk.pick(
        each for each in walk.keys.values() if each.origin == "kmip" and not each.versions[0].destroy_ms
    )
    version = key.versions[0]
    found = await walk.expect(walk.kmip(walk.operator, Operation.GET_ATTRIBUTES, key, attribute_name="State"))
    is_active = version.state == "ACTIVE" and not key.disabled
    assert read(found, Tag.ATTRIBUTE_VALUE) == (
        COMPROMISED if version.compromised else ACTIVE if is_active else DEACTIVATED
    )
