"""Encryption as Vault's transit engine does it.

Unlike CryptoService, a caller names the version of a ciphertext and may name the one that encrypts, versions in
Vault's format encrypt, RSA keys rewrap and generate data keys, and the limits are wider.
"""

import os
from functools import partial

from qkms.errors import CiphertextMalformed, CiphertextRejected
from qkms_node.errors import InvalidField
from qkms_node.keys.algorithms import ENCRYPTION, PUBLIC_KEY_ENCRYPTION
from qkms_node.keys.errors import InputRefused
from qkms_node.keys.schemes.scheme import Scheme
from qkms_node.keys.schemes.vault_format import NONCE_BYTES
from qkms_node.ledger.keys.records import KeyRecord
from qkms_node.ledger.members.cluster_version import INTEGRATIONS
from qkms_node.service.crypto import formats
from qkms_node.service.crypto.encryption import (
    DATA_KEY_BYTES,
    MAX_BYTES,
    REWRAP_ADVICE,
    Context,
    Encryption,
    Write,
    refuse_ciphertext,
    refuse_size,
    require_context,
    require_unbound,
    require_version,
)
from qkms_node.service.crypto.opaque import Opaque
from qkms_node.service.keys.versions import Selection, Usable
from qkms_node.service.ledger.freshness import LINEARIZABLE, Consistency
from qkms_node.service.work.sharing import shared

MAX_PLAINTEXT_BYTES = 2 << 20
_EARLIER_CONTEXT_CHARACTERS = 256


class Item(Opaque):
    """What a request says about a message. `context`: empty, or the one pair `formats.VAULT_PAIR`.

    `source`: the version of the ciphertext. `target`: the version that encrypts; 0: the primary one.
    `oaep`: the caller has named this padding, which only RSA keys use.
    """

    context: Context
    aad: bytes = b""
    source: int = 0
    target: int = 0
    oaep: bool = False


class Result(Opaque):
    """`ignored_context`: the caller has sent a context that the ciphertext is not bound to.

    `ignored_padding`: it has named a padding, and the key has none.
    """

    plaintext: bytes
    ciphertext: bytes
    version: int
    ignored_context: bool
    is_convergent: bool
    ignored_padding: bool


class TransitEncryption(Encryption):
    """Methods raise QkmsError."""

    def knows_key(self, key_id: str) -> bool:
        """See `Versions.knows_key`."""
        return self._versions.knows_key(key_id)

    def encrypt_item(self, principal: str, key_id: str, plaintext: bytes, item: Item) -> Result:
        """Encrypts."""
        if len(plaintext) > MAX_PLAINTEXT_BYTES:
            raise refuse_size(len(plaintext), MAX_PLAINTEXT_BYTES)
        return self._encrypt_item(principal, "crypto.encrypt", "", key_id, plaintext, item)

    def generate_item(self, principal: str, key_id: str, size: int, item: Item) -> Result:
        """Generates a data key. For sizes that CryptoService does not offer, `crypto.encrypt` suffices as well."""
        implied_by = "" if size == DATA_KEY_BYTES else "crypto.encrypt"
        plaintext = os.urandom(size)
        result = self._encrypt_item(principal, "crypto.data_key", implied_by, key_id, plaintext, item)
        result.plaintext = plaintext
        return result

    def decrypt_item(self, principal: str, key_id: str, ciphertext: bytes, item: Item) -> Result:
        """Decrypts."""
        used, context, plaintext = self._read(principal, "crypto.decrypt", key_id, ciphertext, item)
        return _build_result(used, item, context, plaintext)

    def rewrap_item(self, principal: str, key_id: str, ciphertext: bytes, item: Item) -> Result:
        """Rewraps; a ciphertext that is under the target version already is returned unchanged.

        Only a quorum knows the primary version, and the caller will retire those below it.
        """
        wanted = None if item.target else LINEARIZABLE
        source, bound, plaintext = self._read(principal, "crypto.rewrap", key_id, ciphertext, item, wanted)
        selection = self._versions.select(key_id, item.target)
        if selection.default is None:  # this node may not know the version yet
            self._wait_until_fresh(key_id, item.target, None, step="target")
        # Data that is bound to its context stays so.
        context = bound or _choose_context(selection, item.context)
        target, write = self._admit_target(principal, selection, tuple(context))
        if target.version.version == source.version.version:
            return _build_result(target, item, bound, ciphertext=ciphertext)
        return _build_result(target, item, context, ciphertext=write(plaintext, context, item.aad))

    @shared
    def _admit_target(
        self, principal: str, selection: Selection, context: tuple[str, ...]
    ) -> tuple[Usable[Scheme], Write]:
        """Decides again for the version that a rewrap writes, and takes no second token."""
        self._guard.still(principal, "crypto.rewrap", selection.key_id, context, selection.grade)
        target = self._versions.to_protect_with(selection, ENCRYPTION, "rewrap")
        require_context(target, context, REWRAP_ADVICE)
        return target, self._choose_writer(target)

    def _encrypt_item(
        self, principal: str, action: str, implied_by: str, key_id: str, plaintext: bytes, item: Item
    ) -> Result:
        used, binds, write = self._admit_to_encrypt(
            principal, action, implied_by, key_id, item.target, tuple(item.context), bool(item.aad)
        )
        context = item.context if binds else {}
        return _build_result(used, item, context, b"", write(plaintext, context, item.aad))

    @shared
    def _admit_to_encrypt(
        self,
        principal: str,
        action: str,
        implied_by: str,
        key_id: str,
        number: int,
        context: tuple[str, ...],
        has_aad: bool,
    ) -> tuple[Usable[Scheme], bool, Write]:
        """Also returns whether the ciphertext is bound to the context, and the function that makes it."""
        if context and not _binds_context(self._versions.select(key_id, number)):
            context = ()
        selection, _ = self._admit(principal, action, key_id, number, None, context, implied_by)
        used = self._versions.to_protect_with(selection, ENCRYPTION, "encrypt")
        if has_aad:
            _require_aad_support(used.key)
        require_context(used, context)
        return used, bool(context), self._choose_writer(used)

    def _choose_writer(self, used: Usable[Scheme]) -> Write:
        if used.key.algorithm in PUBLIC_KEY_ENCRYPTION:
            return partial(self._encrypt_to_public_key, used)
        if formats.has_vault_format(used.version):
            return partial(self._write_vault_format, used)
        return partial(self._write_native, self._build_writer(used))

    def _write_vault_format(self, used: Usable[Scheme], plaintext: bytes, context: Context, aad: bytes) -> bytes:
        cipher = formats.build_vault_cipher(used, context)
        if not formats.is_convergent(used.key):
            return cipher.encrypt(plaintext, aad, next(self._nonces)[:NONCE_BYTES])
        try:
            return cipher.encrypt_convergent(plaintext, aad)
        except InputRefused as error:
            raise InvalidField(error.field, error.problem) from error

    def _read(
        self,
        principal: str,
        action: str,
        key_id: str,
        ciphertext: bytes,
        item: Item,
        wanted: Consistency | None = None,
    ) -> tuple[Usable[Scheme], Context, bytes]:
        """Decrypts; also returns the version, and the context that the ciphertext is bound to."""
        context = item.context and _choose_context(self._versions.select(key_id, item.source), item.context)
        selection, _ = self._admit(principal, action, key_id, item.source, wanted, context)
        used = self._versions.to_process(selection, ENCRYPTION, action.removeprefix("crypto."))
        if item.aad:
            _require_aad_support(used.key)
        if formats.is_derived(used.key) and not context:
            raise InvalidField("context", f"is missing, which the derived key {key_id} needs")
        try:
            if (scheme := PUBLIC_KEY_ENCRYPTION.get(used.key.algorithm)) is not None:
                require_unbound(used.key.algorithm, context, item.aad)
                plaintext = self._compute(principal, used, "decrypt", scheme.decrypt, used.material, ciphertext)
                return used, context, plaintext
            if formats.has_vault_format(used.version):
                return used, context, formats.build_vault_cipher(used, context).decrypt(ciphertext, item.aad)
            require_version(ciphertext, item.source)
            try:
                return used, context, used.derived.cipher(context).decrypt(ciphertext, item.aad)
            except CiphertextRejected:
                if context == item.context:
                    raise
            # CryptoService binds the context with every key.
            self._guard.still(principal, action, key_id, item.context, selection.grade)
            return used, item.context, used.derived.cipher(item.context).decrypt(ciphertext, item.aad)
        except (CiphertextMalformed, CiphertextRejected) as error:
            raise refuse_ciphertext(error) from error

    def _write_native(self, write: Write, plaintext: bytes, context: Context, aad: bytes) -> bytes:
        """Refuses during a rolling upgrade what earlier nodes would refuse to decrypt."""
        is_long = context and len(context[formats.VAULT_PAIR]) > _EARLIER_CONTEXT_CHARACTERS
        if is_long or len(plaintext) > MAX_BYTES:
            self._require_integrations("context" if is_long else "plaintext")
        return write(plaintext, context, aad)

    def _require_integrations(self, field: str) -> None:
        if (now := self._versions.read_cluster_version()) < INTEGRATIONS:
            raise InvalidField(
                field,
                f"is so long that it needs cluster version {INTEGRATIONS}, and the cluster has {now}; "
                "upgrade every node first",
                code="INVALID_FIELD" if field == "context" else "PLAINTEXT_TOO_LARGE",
            )


def _choose_context(selection: Selection, given: Context) -> Context:
    return given if given and _binds_context(selection) else {}


def _binds_context(selection: Selection) -> bool:
    """Not so a key from Vault, whose data was made without a context; policies then do not count it.

    All other keys bind it, and so do derived keys and the native versions of keys that require it.
    """
    key = selection.key
    version = selection.version
    if key is None or formats.is_derived(key):
        return True
    if version is not None and formats.has_vault_format(version):
        return False
    is_from_vault = key.transit and (key.transit.moved or key.transit.imported)
    return not is_from_vault or formats.VAULT_PAIR in (key.required_context or ())


def _require_aad_support(key: KeyRecord) -> None:
    if key.algorithm in PUBLIC_KEY_ENCRYPTION:
        raise InvalidField(
            "associated_data", f"is not supported by {key.key_id}, which has algorithm {key.algorithm}"
        )


def _build_result(
    used: Usable[Scheme], item: Item, bound: Context, plaintext: bytes = b"", ciphertext: bytes = b""
) -> Result:
    return Result(
        plaintext,
        ciphertext,
        used.version.version,
        bound != item.context,
        formats.is_convergent(used.key),
        item.oaep and used.key.algorithm not in PUBLIC_KEY_ENCRYPTION,
    )
