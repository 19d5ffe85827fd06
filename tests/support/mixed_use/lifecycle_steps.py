"""Steps that create keys and change them, through gRPC and transit."""

import asyncio
from datetime import timedelta
from functools import partial

from ledgers.key_model import QUORUM, Version
from mixed_use.keys import AES, DEFAULT_GRACE_MS, ED25519, HMAC, KEM, VAULT_TYPES, Key
from mixed_use.walk import ERASING_MS, StepOver, step

PREFIXES = "app.", "pay.", "team:"
MAX_KEYS = 7
FIXED = "ILLEGAL_TRANSITION"


def draw_name(walk):
    """A new name, or that of a key that Vault's API has deleted. Makes room first, by forgetting a key."""
    if len(walk.keys) >= MAX_KEYS:
        walk.forgotten.add(walk.keys.pop(next(iter(walk.keys))).name)
    free = [key.name for key in walk.deleted if key.name not in (*walk.keys, *walk.forgotten)]
    return walk.pick(free) if free and walk.chance(0.5) else f"{walk.pick(PREFIXES)}{next(walk.numbers)}"


def add_key(walk, name, caller, **fields):
    walk.keys[name] = Key([Version("ACTIVE", activated=True)], 1, name=name, creator=caller.principal, **fields)
    return walk.keys[name]


async def compare(walk, key):
    """What the operator reads of a key equals the model."""
    if walk.keys.get(key.name) is not key:
        raise StepOver
    found = await walk.admin.get_key(key.name)
    seen = found.primary_version, found.staged_version, found.state.name == "DISABLED", found.creator
    assert seen == (key.primary, key.staged, key.disabled, key.creator), found
    minimums = found.min_decrypt_version or 1, found.min_encrypt_version
    assert minimums == (key.least or 1, key.least_protecting), f"{minimums} of {key}"
    assert key.labels.items() <= found.labels.items()
    states = {each.version: each.state.name for each in await walk.admin.list_versions(key.name)}
    for number, version in enumerate(key.versions, 1):
        assert states.pop(number, "DESTROYED") == version.state, f"version {number} of {key}"
    assert not states


async def add_versions(walk, key):
    """Most rules need a key with several."""
    await compare(walk, key)
    for _ in range(walk.rng.randint(0, 3)):
        await walk.expect(walk.admin.rotate_key(key.name), key.rotate(key.primary))


@step(4)
async def create_natively(walk):
    caller = walk.pick_caller()
    name = draw_name(walk)
    if name in (key.name for key in walk.deleted) or (walk.keys and walk.chance(0.1)):
        name = walk.pick_key().name
    fields = {
        "algorithm": walk.pick((AES, AES, HMAC, ED25519, KEM)),
        "exportable": walk.chance(0.6),
        "allows_older": walk.chance(0.5),
        "allows_compromised": walk.chance(0.4),
        "staleness_ms": walk.pick((5_000, 3_600_000)),
    }
    call = caller.sdk.create_key(
        name,
        algorithm=fields["algorithm"],
        exportable=fields["exportable"],
        allow_older_versions=fields["allows_older"] and fields["algorithm"] in (HMAC, ED25519),
        allow_compromised_decrypt=fields["allows_compromised"],
        max_staleness=timedelta(milliseconds=fields["staleness_ms"]),
    )
    await walk.expect(call, walk.deny(caller, name, "keys.create") or "KEY_EXISTS" * (name in walk.keys))
    await add_versions(walk, add_key(walk, name, caller, **fields))


@step(3)
async def create_in_transit(walk):
    caller = walk.pick_caller(tokens=True)
    name = draw_name(walk)
    algorithm = walk.pick((AES, *VAULT_TYPES))
    size = {"key_size": 32} if algorithm == HMAC else {}
    call = walk.vault(caller, Key(name=name).path("keys"), type=VAULT_TYPES[algorithm], **size)
    await walk.expect(call, walk.deny(caller, name, "keys.create"))
    await add_versions(walk, add_key(walk, name, caller, algorithm=algorithm, origin="vault", protected=True))


@step(8)
async def rotate(walk):
    key = walk.pick_key()
    in_transit = walk.chance(0.4)
    caller = walk.pick_caller(tokens=in_transit)
    expected = key.primary + (not in_transit and walk.chance(0.1))
    if in_transit:
        call = walk.vault(caller, key.path("keys", "rotate"))
    else:
        call = caller.sdk.rotate_key(key.name, expected_primary_version=expected)
    fixed = {FIXED, "KEY_DISABLED", "VERSION_CONFLICT"} if key.origin == "kmip" else ()
    await walk.expect(call, walk.deny(caller, key.name, "keys.rotate") or fixed or key.rotate(expected))
    await compare(walk, key)


async def await_confirmation(walk, key):
    await asyncio.sleep(1)
    await walk.leave_bounds()
    key.versions[-1].confirmed = set(range(QUORUM))
    walk.add_bound(key.versions[-1].stage_ms + key.staleness_ms, partial(activate, walk, key, len(key.versions)))


@step(3)
async def stage(walk):
    key = walk.pick_key(origins=("native", "vault"))
    caller = walk.pick_caller()
    refusals = walk.deny(caller, key.name, "keys.stage") or key.stage(walk.now_ms)
    await walk.expect(caller.sdk.stage_version(key.name), refusals)
    await await_confirmation(walk, key)
    if walk.chance(0.7):
        await walk.expect(
            walk.admin.validate_version(key.name, key.staged), key.validate(key.staged, repeatable=True)
        )


async def activate(walk, key, number, caller=None):
    if walk.keys.get(key.name) is not key:
        raise StepOver
    caller = caller or walk.operator
    expected = key.primary
    refusals = walk.deny(caller, key.name, "keys.activate") or key.activate(number, expected, walk.now_ms)
    await walk.expect(caller.sdk.activate_version(key.name, number, expected_primary_version=expected), refusals)
    await compare(walk, key)


@step(4)
async def finish_staging(walk):
    key = walk.pick(key for key in walk.keys.values() if key.staged)
    caller = walk.pick_caller()
    number = key.staged if walk.chance(0.8) else walk.pick_number(key)
    match walk.pick(("validate", "activate", "abort")):
        case "validate":
            refusals = walk.deny(caller, key.name, "keys.validate") or key.validate(number, repeatable=True)
            await walk.expect(caller.sdk.validate_version(key.name, number), refusals)
        case "activate":
            await activate(walk, key, number, caller)
        case "abort":
            refusals = walk.deny(caller, key.name, "keys.abort") or key.abort(number)
            await walk.expect(caller.sdk.abort_version(key.name, number), refusals)
    await compare(walk, key)


@step(10)
async def change_a_version(walk):
    key = walk.pick_key()
    caller = walk.pick_caller()
    number = walk.pick_number(key)
    verb = walk.pick(("disable", "enable", "enable", "compromise", "restore"))
    if verb == "restore":
        scheduled = [n for n, version in enumerate(key.versions, 1) if version.state == "DESTROY_SCHEDULED"]
        number = walk.pick(scheduled or [number])
    refusals = walk.deny(caller, key.name, f"keys.{verb}") or getattr(key, verb)(number)
    await walk.expect(getattr(caller.sdk, f"{verb}_version")(key.name, number), refusals)
    if verb == "compromise":
        walk.compromised.add(key.materials[number])
    await compare(walk, key)


@step(6)
async def destroy(walk):
    key = walk.pick_key()
    caller = walk.pick_caller()
    grace_ms = walk.pick((0, 60_000, 7 * DEFAULT_GRACE_MS, None))
    number = walk.pick_number(key)
    grace = None if grace_ms is None else timedelta(milliseconds=grace_ms)
    if key.primary > 1 and walk.chance(0.6):
        number = walk.rng.randrange(1, key.primary)
    grace_ms = key.choose_grace(number) if grace_ms is None else grace_ms
    further = ["keys.update"] if key.is_guarded_against(number) and number >= key.least else []
    refusals = walk.deny(caller, key.name, "keys.destroy", *further) or key.destroy(
        number, grace_ms, walk.now_ms, is_chosen=grace is not None
    )
    await walk.expect(caller.sdk.destroy_version(key.name, number, grace=grace), refusals)
    probe = partial(cancel_destruction, walk, key, number) if walk.chance(0.4) else partial(compare, walk, key)
    walk.add_bound(key.numbered(number).destroy_ms, probe, ERASING_MS)


async def cancel_destruction(walk, key, number):
    await compare(walk, key)
    await walk.expect(walk.admin.restore_version(key.name, number), key.restore(number))
    await compare(walk, key)


@step(4)
async def disable_or_enable(walk):
    disabled = [key for key in walk.keys.values() if key.disabled]
    key = walk.pick(disabled) if disabled and walk.chance(0.9) else walk.pick_key()
    in_transit = walk.chance(0.3)
    caller = walk.pick_caller(tokens=in_transit)
    disables = walk.chance(0.1 if key.disabled else 0.6)
    verb = "disable" if disables else "enable"
    if not in_transit:
        call = getattr(caller.sdk, f"{verb}_key")(key.name)
    elif disables:
        call = walk.vault(caller, key.path("keys", "soft-delete"), "DELETE")
    else:
        call = walk.vault(caller, key.path("keys", "soft-delete-restore"))
    await walk.expect(call, walk.deny(caller, key.name, f"keys.{verb}"))
    key.disabled = disables
    await compare(walk, key)


@step(7)
async def update(walk):
    key = walk.pick_key(origins=("native", "vault"))
    caller = walk.pick_caller()
    least = walk.rng.randint(max(1, key.least_kept), key.primary + 1)
    flag = walk.chance(0.4)
    settings = [
        ("min_decrypt_version", "least", least),
        ("min_encrypt_version", "least_protecting", least),
        ("allow_compromised_decrypt", "allows_compromised", flag),
        ("labels", "labels", {"n": str(next(walk.numbers))}),
    ]
    if key.origin == "native":
        settings += [("deletion_protection", "protected", flag)]
    if key.origin == "native" and key.algorithm == AES:
        settings += [("required_context", "needs_context", ["tenant"] * flag)]
    name, attribute, value = walk.pick(settings)
    etag = (await walk.admin.get_key(key.name)).etag if walk.chance(0.3) else ""
    refusals = {"MIN_VERSION_TOO_HIGH"} if name.startswith("min_") and value > key.primary else set()
    if attribute == "protected" and value and any(each.state == "DESTROY_SCHEDULED" for each in key.versions):
        refusals.add("ILLEGAL_TRANSITION")
    if etag and walk.chance(0.3):
        key.labels = {"n": str(next(walk.numbers))}
        await walk.admin.update_key(key.name, labels=key.labels)
        refusals.add("ETAG_MISMATCH")
    call = caller.sdk.update_key(key.name, etag=etag, **{name: value})
    await walk.expect(call, walk.deny(caller, key.name, "keys.update") or refusals)
    setattr(key, attribute, value)
    await compare(walk, key)


@step(1)
async def delete_natively(walk):
    """Sometimes destroys every version first. The name stays taken."""
    key = walk.pick_key(origins=("native",))
    caller = walk.pick_caller()
    for number, version in enumerate(key.versions, 1) if walk.chance(0.5) and not key.protected else ():
        if version.state in ("ACTIVE", "PRE_ACTIVATION"):
            await walk.expect(walk.admin.compromise_version(key.name, number), key.compromise(number))
        if version.state in ("DEACTIVATED", "SUSPENDED", "COMPROMISED") and not key.is_searched(number):
            await walk.admin.destroy_version(key.name, number, grace=timedelta())
            key.destroy(number, 0, walk.now_ms)
            walk.add_bound(walk.now_ms, partial(compare, walk, key), ERASING_MS)
    await walk.leave_bounds()
    refusals = walk.deny(caller, key.name, "keys.delete") or key.deletable()
    await walk.expect(caller.sdk.delete_key(key.name), refusals)
    del walk.keys[key.name]
    await walk.expect(walk.admin.create_key(key.name), {"KEY_DELETED", "KEY_EXISTS"})


@step(1)
async def erase(walk):
    """Either cancels the erasure, which leaves only a disabled key, or erases at once. The name stays taken."""
    key = walk.pick_key()
    caller = walk.pick_caller()
    is_final = walk.chance(0.3)
    actions = ["keys.delete", "keys.destroy", "keys.disable", *(["keys.abort"] if key.staged else [])]
    refusals = walk.deny(caller, key.name, *actions) or "DELETION_PROTECTED" * key.protected
    await walk.expect(caller.sdk.erase_key(key.name, grace=timedelta() if is_final else None), refusals)
    if is_final:
        del walk.keys[key.name]
        walk.forgotten.add(key.name)
        await walk.expect(walk.admin.create_key(key.name), "KEY_EXISTS")
    await walk.attempt(walk.expect(walk.admin.enable_key(key.name), "ILLEGAL_TRANSITION"))
    await walk.admin.restore_key(key.name)
    key.disabled = True
    await compare(walk, key)


@step(2)
async def read(walk):
    key = walk.pick_key(*VAULT_TYPES)
    caller = walk.pick_caller(tokens=True)
    if key.algorithm == ED25519 and key.list_refusals(key.primary):
        raise StepOver  # the response may have no public key, and then needs no permission for one
    actions = ("keys.get", "crypto.public_key") if key.algorithm == ED25519 else ("keys.get",)
    found = await walk.expect(walk.vault(caller, key.path("keys"), "GET"), walk.deny(caller, key.name, *actions))
    assert (found["latest_version"], found["exportable"]) == (key.primary, key.exportable), found


@step(2)
async def list_keys(walk):
    """A listing has exactly the keys that its caller may list."""

    async def list_names():
        return {key.name.removeprefix("keys/") async for key in caller.sdk.list_keys(page_size=5)}

    caller = walk.pick_caller()
    visible = {name for name in walk.keys if not walk.deny(caller, name, "keys.list")}
    if visible:
        assert await walk.expect(list_names()) - walk.forgotten == visible
        team = {name.removeprefix("team:") for name in visible if name.startswith("team:")}
        listed = await walk.expect(walk.vault(caller, "team/keys", "LIST")) if team else {}
        assert {name for name in listed.get("keys", ()) if f"team:{name}" not in walk.forgotten} == team
