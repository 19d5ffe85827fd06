"""Checks how key versions are created: once per request, without gaps, validated, under fresh roots. Pure."""

from collections.abc import Sequence

from qkms_chaos.checking.effects import MAKING, Changes, latest, reported_version
from qkms_chaos.checking.history import Op, Outcome, by_key
from qkms_chaos.checking.key_model import number


def one_answer(ops: Sequence[Op]) -> list[str]:
    """All answers under a request id are equal, and no version is the answer to two requests."""
    found = []
    for key, own in by_key(list(ops)).items():
        of_request: dict[str, Op] = {}
        of_version: dict[int, Op] = {}
        for op in own:
            identifier = op.args.get("request_id")
            answer = reported_version(op)
            if op.outcome is not Outcome.OK or identifier is None or not answer:
                continue
            first = of_request.setdefault(str(identifier), op)
            if reported_version(first) != answer:
                found.append(
                    f"one request returned versions {reported_version(first)} and {answer} of {key}: {op}"
                )
            if op.call in MAKING:
                other = of_version.setdefault(answer, op)
                if other.args.get("request_id") != identifier:
                    found.append(f"version {answer} of {key} was returned for two requests: {other}; {op}")
    return found


def contiguous(ops: Sequence[Op]) -> list[str]:
    """Each version up to the newest was returned to a caller, or may come from a request of unknown outcome."""
    found = []
    for key, own in by_key(list(ops)).items():
        given = {reported_version(op) for op in own if op.call in MAKING and op.outcome is Outcome.OK}
        if not given:
            continue
        newest = max(given | {reported_version(op) for op in own if op.outcome is Outcome.OK})
        pending = _unanswered(own)
        for version in range(1, newest + 1):
            if version in given:
                continue
            op = next((op for op in pending if number(op.args.get("expected")) < version), None)
            if op is None:
                found.append(f"version {version} of {key} exists, but no request can have created it")
            else:
                pending.remove(op)
    return found


def used_once_made(ops: Sequence[Op]) -> list[str]:
    """No version encrypts before the start of the request that created it or, if staged, of its activation."""
    found = []
    for key, own in by_key(list(ops)).items():
        begun = _begun(own)
        pending = _unanswered(own)
        for op in own:
            if op.call != "encrypt" or op.outcome is not Outcome.OK or op.end is None:
                continue
            version = reported_version(op)
            since = begun.get(version)
            if since is None:
                able = (one.start for one in pending if number(one.args.get("expected")) < version)
                since = min(able, default=None)
            if since is None:
                found.append(f"version {version} of {key} was used, but no request can have created it: {op}")
            elif op.end < since:
                found.append(f"version {version} of {key} was used {since - op.end:.3f} s too early: {op}")
    return found


def validated(ops: Sequence[Op]) -> list[str]:
    """No version becomes primary before a validation that may have succeeded has started."""
    changes = Changes(ops)
    activations = [
        op
        for op in ops
        if op.call == "activate" and op.outcome is Outcome.OK and not op.answer.get("already_active")
    ]
    found = []
    for op in activations:
        version = number(op.args.get("version"))
        if not any(one.start < latest(op) for one in changes.of("validate", op.key, version)):
            found.append(f"version {version} of {op.key} was activated without validation: {op}")
    return found


def _unanswered(own: Sequence[Op]) -> list[Op]:
    """The first operation of each request for a new version whose outcome remains unknown."""
    known = {op.args.get("request_id") for op in own if op.call in MAKING and op.outcome is Outcome.OK}
    first: dict[object, Op] = {}
    for op in own:
        if op.call in MAKING and op.outcome is Outcome.UNKNOWN and op.args.get("request_id") not in known:
            first.setdefault(op.args.get("request_id"), op)
    return sorted(first.values(), key=lambda op: number(op.args.get("expected")))


def _begun(own: Sequence[Op]) -> dict[int, float]:
    """The start of the first request for each version; for a staged version, the start of its activation."""
    asked: dict[object, float] = {}
    for op in own:
        asked.setdefault(op.args.get("request_id"), op.start)
    changes = Changes(own)
    begun: dict[int, float] = {}
    for op in own:
        if op.call in MAKING and op.outcome is Outcome.OK:
            since = asked[op.args.get("request_id")]
            if op.call == "stage":
                activations = changes.of("activate", op.key, reported_version(op))
                since = min((one.start for one in activations), default=float("inf"))
            begun[reported_version(op)] = min(since, begun.get(reported_version(op), since))
    return begun


def one_body(ops: Sequence[Op]) -> list[str]:
    """Pairs of successful operations with the same request id and different bodies.

    A successful request binds its id to its body: call, key and arguments. Requests that were refused or have an
    unknown outcome bind nothing.
    """
    first: dict[object, Op] = {}
    found = []
    for op in sorted(ops, key=lambda op: op.start):
        identifier = op.args.get("request_id")
        if identifier is None or op.outcome is not Outcome.OK:
            continue
        bound = first.setdefault(identifier, op)
        if (bound.call, bound.key, bound.args) != (op.call, op.key, op.args):
            found.append(f"two different requests succeeded under one request id: {bound} and {op}")
    return found


def seeding_once(ops: Sequence[Op]) -> list[str]:
    """No QKD key belongs to two root epochs.

    The evidence comes from rotations, which return the epoch of the new version and the QKD keys of that epoch.
    Epochs without a rotation, and abandoned epochs, are not covered.
    """
    first: dict[str, Op] = {}
    found: dict[tuple[str, int], str] = {}
    for op in ops:
        if op.call != "rotate" or op.outcome is not Outcome.OK:
            continue
        epoch = number(op.answer.get("epoch"))
        for key_id in str(op.answer.get("qkd_keys") or "").split():
            before = number(first.setdefault(key_id, op).answer.get("epoch"))
            if before != epoch:
                words = f"QKD key {key_id} seeded root epochs {before} and {epoch}: {first[key_id]}; {op}"
                found.setdefault((key_id, epoch), words)
    return list(found.values())
