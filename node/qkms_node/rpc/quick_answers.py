"""Answers calls from plans (`service.crypto.plans`): Encrypt, Decrypt, GenerateDataKey, and renewals of leases.

`answer` returns None where the ordinary path must serve. That path also names every error, so a malformed request
or a ciphertext that does not verify is simply left to it.
"""

import json
import os
import time
from collections.abc import Callable
from dataclasses import dataclass
from math import inf
from typing import Any

from google.protobuf.message import DecodeError

from qkms.ciphertext import RANDOM_BYTES
from qkms.errors import CiphertextMalformed, CiphertextRejected
from qkms.v1 import crypto_pb2 as pb
from qkms_node.access.call_record import call_record
from qkms_node.access.trail import Noted, Trail
from qkms_node.api.convert import fields
from qkms_node.api.convert.header import Headers
from qkms_node.consensus.model.replica import Replica
from qkms_node.errors import QkmsError
from qkms_node.keys.data import ciphertext_version
from qkms_node.service.crypto.encryption import MAX_BYTES
from qkms_node.service.crypto.leasing import lease_ms, primary_for
from qkms_node.service.crypto.plans import Plan, Plans
from qkms_node.service.freshness import Level, Wanted

_BOUNDED = Wanted(Level.BOUNDED)
_SERVICE = "CryptoService"

ENCRYPT, DECRYPT, DATA_KEY = "crypto.encrypt", "crypto.decrypt", "crypto.data_key"
LEASE = ("crypto.lease", ENCRYPT, DECRYPT)


Made = tuple[bytes, tuple[Plan, ...]]
"""A response without its header, and the plans that it follows."""


@dataclass(repr=False, eq=False, slots=True)
class QuickAnswer:
    """A serialized response, and the audit record without its time, as JSON without its first brace."""

    response: bytes
    record: bytes


@dataclass(frozen=True)
class _Method:
    """`answer` takes a principal and a request."""

    name: str
    request: Any
    actions: tuple[str, ...]
    answer: Callable[[str, Any], Made | None]


class QuickAnswers:
    """Serves the methods in `paths`."""

    def __init__(self, plans: Plans, headers: Headers, replica: Replica) -> None:
        self._plans = plans
        self._headers = headers
        self._replica = replica
        self._header = self._time = b""
        self._staleness_ms = inf
        self.paths = {
            f"/qkms.v1.{_SERVICE}/{name}": _Method(f"{_SERVICE}/{name}", request, actions, answer)
            for name, request, actions, answer in (
                ("Encrypt", pb.EncryptRequest, (ENCRYPT,), self._encrypt),
                ("Decrypt", pb.DecryptRequest, (DECRYPT,), self._decrypt),
                ("GenerateDataKey", pb.GenerateDataKeyRequest, (DATA_KEY,), self._data_key),
                # The ordinary path decides twice: before and after it waits for a fresh ledger.
                ("LeaseKey", pb.LeaseKeyRequest, LEASE * 2, self._renewal),
            )
        }

    def begin(self) -> None:
        """Call it before the answers that are sent together: they share time, staleness and header."""
        status = self._replica.status()
        self._staleness_ms = inf if status.staleness_s is None else status.staleness_s * 1000
        self._header = pb.EncryptResponse(header=self._headers.make(_BOUNDED, status)).SerializeToString()
        self._time = b'"time_ms":%d' % (time.time_ns() // 1_000_000)

    def answer_bytes(self, principal: str, path: str, body: bytes) -> QuickAnswer | None:
        """The answer to a serialized request, or None."""
        found = self.paths.get(path)
        if found is None:
            return None
        try:
            request = found.request.FromString(body)
        except DecodeError:
            return None
        return self.answer(principal, path, request)

    def answer(self, principal: str, path: str, request: Any) -> QuickAnswer | None:
        """The answer to a call, or None."""
        method = self.paths.get(path)
        if method is None:
            return None
        try:
            made = method.answer(principal, request)
        except (QkmsError, CiphertextMalformed, CiphertextRejected):
            return None
        if made is None:
            return None
        response, plans = made
        return QuickAnswer(self._header + response, self._record(principal, method, request, plans))

    def _encrypt(self, principal: str, request: pb.EncryptRequest) -> Made | None:
        plaintext = request.plaintext
        if len(plaintext) > MAX_BYTES or request.HasField("consistency"):
            return None
        plan = self._plan(principal, ENCRYPT, request, 0)
        if plan is None:
            return None
        number = plan.version.version
        aad = fields.aad(request.additional_authenticated_data)
        sealed = plan.cipher.seal(number, plaintext, aad, os.urandom(RANDOM_BYTES))
        response = pb.EncryptResponse(ciphertext=sealed, version=number, grade=plan.grade)
        return response.SerializeToString(), (plan,)

    def _decrypt(self, principal: str, request: pb.DecryptRequest) -> Made | None:
        ciphertext = fields.ciphertext("ciphertext", request.ciphertext)
        number = ciphertext_version(ciphertext)
        if request.version not in (0, number) or request.HasField("consistency"):
            return None
        plan = self._plan(principal, DECRYPT, request, number)
        if plan is None:
            return None
        plaintext = plan.cipher.open(ciphertext, fields.aad(request.additional_authenticated_data))
        return pb.DecryptResponse(plaintext=plaintext, version=number).SerializeToString(), (plan,)

    def _data_key(self, principal: str, request: pb.GenerateDataKeyRequest) -> Made | None:
        plan = None if request.HasField("consistency") else self._plan(principal, DATA_KEY, request, 0)
        if plan is None:
            return None
        key, number = os.urandom(32), plan.version.version
        response = pb.GenerateDataKeyResponse(
            plaintext=b"" if request.without_plaintext else key,
            ciphertext=plan.cipher.seal(number, key, b"", os.urandom(RANDOM_BYTES)),
            version=number,
            grade=plan.grade,
        )
        return response.SerializeToString(), (plan,)

    def _renewal(self, principal: str, request: pb.LeaseKeyRequest) -> Made | None:
        if not request.held or not request.version:
            return None
        plans = [self._plan(principal, action, request, request.version) for action in LEASE]
        found = tuple(plan for plan in plans if plan is not None)
        if len(found) < len(plans):
            return None
        key, version = found[0].key, found[0].version
        if request.check_value != version.check_value and (request.check_value or found[0].needs_check_value):
            return None
        lifetime_ms = lease_ms(key, self._staleness_ms / 1000)
        if lifetime_ms < key.max_staleness_ms // 2:
            return None
        primary = primary_for(key, version, request.context)
        response = pb.LeaseKeyResponse(
            version=version.version, primary_version=primary, grade=found[0].grade, check_value=version.check_value
        )
        response.lifetime.FromMilliseconds(lifetime_ms)
        return response.SerializeToString(), found * 2

    def _plan(self, principal: str, action: str, request: Any, number: int) -> Plan | None:
        pairs = request.context
        kind = principal, action, request.name, number, tuple(sorted(pairs.items())) if pairs else ()
        plan = self._plans.find(kind)
        if plan is None:
            plan = self._plans.make(kind, fields.key_name("name", request.name), fields.context(pairs))
        return None if plan is None or self._staleness_ms > plan.key.max_staleness_ms else plan

    def _record(self, principal: str, method: _Method, request: Any, plans: tuple[Plan, ...]) -> bytes:
        """The same record as `rpc.call_audit` makes, of which only the time and the reported uses change."""
        same = plans[0].record
        if not same:
            same = plans[0].record = _fragment(principal, method, request, plans)
        if method.actions[0] != LEASE[0]:
            return self._time + same + b"}"
        uses = ((b"encrypted", request.encrypted), (b"decrypted", request.decrypted))
        return self._time + same + b"".join(b',"%s":%d' % (name, count) for name, count in uses if count) + b"}"


def _fragment(principal: str, method: _Method, request: Any, plans: tuple[Plan, ...]) -> bytes:
    """The record of a call without its time, uses and last brace."""
    trail = Trail()
    for action, plan in zip(method.actions, plans, strict=True):
        trail.note(Noted(action, plan.key.key_id, True, plan.rule), frozenset(request.context))
    record = call_record(0, principal, method.name, request.name, "", trail, "OK")
    del record["time_ms"]
    return b"," + json.dumps(record, separators=(",", ":")).encode()[1:-1]
