"""Steps that move material in and out, and that delete, trim, back up and restore keys of Vault's API."""

import copy
import io
from base64 import b64decode
from dataclasses import replace
from functools import partial

from ledgers.key_model import ENDED, Version
from mixed_use.keys import AES, DEFAULT_GRACE_MS, ED25519, HMAC, VAULT_TYPES, Key
from mixed_use.lifecycle_steps import await_confirmation, compare
from mixed_use.walk import ERASING_MS, StepOver, step

EXPORTS = {AES: "encryption-key", HMAC: "hmac-key", ED25519: "signing-key"}
REVEALING = {"exportable": True, "allow_plaintext_backup": True}
PASSPHRASE = b"a long passphrase for backups"


@step(2)
async def import_a_version(walk):
    key = walk.pick_key(AES, HMAC, origins=("native",))
    caller = walk.pick_caller()
    secret = walk.rng.randbytes(32)
    refusals = walk.deny(caller, key.name, "keys.import") or key.stage(walk.now_ms)
    await walk.expect(caller.sdk.import_version(key.name, secret), refusals)
    key.materials[key.staged].seen["secret"] = secret
    await await_confirmation(walk, key)


@step(6)
async def export(walk):
    """Every API returns the same material."""
    key = walk.pick_key(*VAULT_TYPES)
    in_transit = key.algorithm == ED25519 or walk.chance(0.5)
    caller = walk.pick_caller(tokens=in_transit)
    number = walk.pick_number(key)
    refusals = key.list_refusals(number) | (set() if key.exportable else {"NOT_EXPORTABLE"})
    refusals = walk.deny(caller, key.name, "keys.export", *["keys.get"] * in_transit) or refusals
    if in_transit:
        call = walk.vault(caller, key.path(f"export/{EXPORTS[key.algorithm]}", number), "GET")
        text = (await walk.expect(call, refusals))["keys"][str(number)]
        secret = text if key.algorithm == ED25519 else b64decode(text)
    else:
        secret = bytes((await walk.expect(caller.sdk.export_version(key.name, number), refusals)).material)
    assert key.materials[number].agrees("secret", secret)


async def configure(walk, key, caller, **settings):
    """`settings`: as in Vault."""
    exports, backs_up = settings.get("exportable", False), settings.get("allow_plaintext_backup", False)
    reveals = (exports and not key.exportable) or (backs_up and not key.allows_backup)
    least = settings.get("min_decryption_version", key.least)
    is_invalid = not key.least_kept <= least <= key.primary and "min_decryption_version" in settings
    refusals = {"INVALID_FIELD", "MIN_VERSION_TOO_HIGH"} if is_invalid else ()
    refusals = walk.deny(caller, key.name, "keys.update", *["keys.export"] * reveals) or refusals
    await walk.expect(walk.vault(caller, key.path("keys", "config"), **settings), refusals)
    key.least = least
    key.least_protecting = settings.get("min_encryption_version", key.least_protecting)
    key.protected = not settings.get("deletion_allowed", not key.protected)
    key.exportable = key.exportable or exports
    key.allows_backup = key.allows_backup or backs_up
    await compare(walk, key)


def set_minimums(number):
    return {"min_decryption_version": number, "min_encryption_version": number}


@step(3)
async def configure_in_transit(walk):
    key = walk.pick_key(origins=("vault",))
    minimums = set_minimums(walk.rng.randint(1, key.primary + 1))
    settings = walk.pick(({"deletion_allowed": walk.chance(0.7)}, minimums, REVEALING, {"exportable": True}))
    await configure(walk, key, walk.pick_caller(tokens=True), **settings)


@step(0.5)
async def reveal_a_native_key(walk):
    key = walk.pick(key for key in walk.keys.values() if key.origin == "native" and not key.exportable)
    await walk.expect(walk.vault(walk.operator, key.path("keys", "config"), exportable=True), "INVALID_FIELD")


@step(2)
async def trim(walk):
    key = walk.pick_key(origins=("vault",))
    caller = walk.pick_caller(tokens=True)
    if walk.chance(0.6):
        await configure(
            walk, key, walk.operator, **set_minimums(walk.rng.randint(key.least_kept or 1, key.primary))
        )
    kept = walk.rng.randint(1, key.primary + 1)
    is_valid = key.least_kept <= kept <= min(key.least or 1, key.least_protecting)
    refusals = walk.deny(caller, key.name, "keys.destroy") or ("" if is_valid else "INVALID_FIELD")
    await walk.expect(walk.vault(caller, key.path("keys", "trim"), min_available_version=kept), refusals)
    trimmed = key.versions[: kept - 1] if kept > key.least_kept else []
    key.least_kept = kept
    grace_ms = key.choose_grace(kept - 1)
    for version in trimmed:
        if version.state not in ENDED:
            version.state = "DESTROY_SCHEDULED"
            version.grace_ms = grace_ms
            version.destroy_ms = walk.now_ms + grace_ms
    walk.add_bound(walk.now_ms + grace_ms, partial(compare, walk, key), ERASING_MS)
    await compare(walk, key)


async def list_deleted(walk):
    """Returns the path of each deleted key of the model."""
    paths = []
    for mount in ("transit", "team"):
        listed = (await walk.vault(walk.operator, f"{mount}/deleted-keys", "LIST")).get("keys", [])
        paths += [f"{mount}/deleted-keys/{name}" for name in listed]
    paths.sort(key=lambda path: int(path.partition("~")[2]))
    assert [path.partition("~")[0] for path in paths] == [key.path("deleted-keys") for key in walk.deleted]
    return dict(zip(walk.deleted, paths, strict=True))


def discard(walk, key):
    del walk.keys[key.name]
    key.erase_ms = walk.now_ms + DEFAULT_GRACE_MS
    walk.deleted.append(key)
    walk.add_bound(key.erase_ms, partial(list_deleted, walk), ERASING_MS)


@step(2.5)
async def delete_in_transit(walk):
    key = walk.pick_key(*VAULT_TYPES, origins=("native", "vault"))
    caller = walk.pick_caller(tokens=True)
    if key.origin == "vault" and walk.chance(0.6):
        await configure(walk, key, walk.operator, deletion_allowed=True)
    refusals = () if key.origin == "vault" and not key.protected else {"DELETION_PROTECTED"}
    refusals = walk.deny(caller, key.name, "keys.delete", "keys.destroy") or refusals
    await walk.expect(walk.vault(caller, key.path("keys"), "DELETE"), refusals)
    discard(walk, key)
    await list_deleted(walk)


@step(3)
async def recover_or_erase(walk):
    (key, path) = walk.pick((await list_deleted(walk)).items())
    caller = walk.pick_caller(tokens=True)
    if key.name in walk.forgotten or (key.name in walk.keys and caller is not walk.operator):
        raise StepOver
    if walk.chance(0.7):
        refusals = walk.deny(caller, key.name, "keys.restore", key=key) or "KEY_EXISTS" * (key.name in walk.keys)
        await walk.expect(walk.vault(caller, f"{path}/recover"), refusals)
        walk.keys[key.name] = key
        for number in [number for number, material in key.materials.items() if material in walk.compromised]:
            key.compromise(number)
    else:
        actions = "keys.delete", "keys.destroy", *["keys.update"] * key.protected
        await walk.expect(walk.vault(caller, path, "DELETE"), walk.deny(caller, key.name, *actions, key=key))
    walk.deleted.remove(key)
    await list_deleted(walk)
    await compare(walk, key)


@step(3)
async def back_up(walk):
    """Follows only keys whose versions all fit into a backup."""
    key = walk.pick_key(origins=("vault",))
    caller = walk.pick_caller(tokens=True)
    kept = key.versions[max(1, key.least_kept) - 1 :]
    if key.disabled or any(each.state not in ("ACTIVE", "DEACTIVATED") for each in kept):
        raise StepOver
    if walk.chance(0.7):
        await configure(walk, key, walk.operator, **REVEALING if walk.chance(0.8) else {"exportable": True})
    if 0 < key.least_protecting < key.least:
        raise StepOver  # Vault's format raises such a minimum, to the same effect
    refusals = walk.deny(caller, key.name, "keys.export") or ("" if key.allows_backup else "NOT_EXPORTABLE")
    text = (await walk.expect(walk.vault(caller, key.path("backup"), "GET"), refusals))["backup"]
    trimmed = [Version("DESTROYED") for _ in range(len(key.versions) - len(kept))]
    versions = [*trimmed, *(Version(each.state, activated=True) for each in kept)]
    numbers = range(len(trimmed) + 1, len(versions) + 1)
    materials = Key().materials | {number: key.materials[number] for number in numbers}
    saved = replace(
        key, versions=versions, materials=materials, labels={}, allows_compromised=False, left_out=len(trimmed)
    )
    walk.backups.append((text, saved))


@step(5)
async def restore(walk):
    """A backup undoes neither a compromise nor a disable."""
    (text, saved) = walk.pick(each for each in walk.backups if each[1].name not in walk.forgotten)
    caller = walk.pick_caller(tokens=True)
    live = walk.keys.get(saved.name)
    force = walk.chance(0.7)
    name = saved.name
    refusals = set()
    actions = ["keys.create", "keys.import"]
    if live and force:
        actions += ["keys.delete", "keys.destroy", *["keys.update"] * live.protected]
    elif live:
        refusals.add("KEY_EXISTS")
    if walk.compromised.intersection(saved.materials.values()):
        refusals.add("VERSION_COMPROMISED")
    for key in [key for key in (live, *walk.deleted) if key and key.name == name]:
        shared = [n for n, material in saved.materials.items() if key.materials.get(n) is material]
        refusals |= {"KEY_DISABLED", "VERSION_DISABLED"} if key.disabled and (shared or key is live) else set()
        refusals |= {"VERSION_DISABLED" for n in shared if key.numbered(n).state == "SUSPENDED"}
    call = walk.vault(caller, saved.path("restore"), backup=text, force=force)
    await walk.expect(call, walk.deny(caller, name, *actions) | refusals)
    if live:
        discard(walk, live)
    versions = copy.deepcopy(saved.versions)
    materials = saved.materials.copy()
    walk.keys[name] = replace(saved, versions=versions, materials=materials, creator=caller.principal)
    await compare(walk, walk.keys[name])


@step(1)
async def save_the_cluster(walk):
    walk.cluster_backup = None
    file = io.BytesIO()
    await walk.admin.save_backup(file.write, passphrase=PASSPHRASE, argon2_memory_kib=8_192)
    kept = [
        (key, number)
        for key in walk.keys.values()
        for number, version in enumerate(key.versions, 1)
        if key.origin == "native" and version.state in ("ACTIVE", "DEACTIVATED", "SUSPENDED")
    ]
    walk.cluster_backup = file, kept


@step(2)
async def recover_a_destroyed_version(walk):
    """It comes back suspended or compromised, and only on request."""
    file, kept = walk.cluster_backup or (None, [])
    key, number = walk.pick(
        (key, n) for key, n in kept if walk.keys.get(key.name) is key and key.numbered(n).state == "DESTROYED"
    )
    replaces = walk.chance(0.8)
    names = [f"{key.name}/versions/{number}"]
    call = walk.admin.recover_versions(file, "node-1", names, passphrase=PASSPHRASE, replace_destroyed=replaces)
    await walk.expect(call, "" if replaces else "VERSION_DESTROYED")
    version = key.numbered(number)
    version.state = "COMPROMISED" if version.compromised else "SUSPENDED"
    version.deactivated |= number == key.primary
    await compare(walk, key)
