"""Creates the seal configured in [seal], and reads its secret."""

import threading
from collections.abc import Callable
from contextlib import nullcontext, suppress
from pathlib import Path

from qkms.errors import InvalidInput
from qkms.fs import lookup
from qkms.fs.blocking import read_descriptor
from qkms.fs.bounded import read_file
from qkms.fs.installation import advise_extra
from qkms.fs.passphrases import (
    MAX_SEAL_INPUT_BYTES,
    list_unseal_attempts,
)
from qkms.fs.permissions import describe_exposure
from qkms.fs.redaction import describe_secret_file
from qkms_node.config.sections import SealSection
from qkms_node.service.root_store.seals.keyfile import KeyFileSeal
from qkms_node.service.root_store.seals.passphrase import PassphraseSeal
from qkms_node.service.root_store.seals.pin_file import PinFile
from qkms_node.service.root_store.seals.seal import PinRejected, Seal, SealError, SealRejected, SecretNeeded


class SealFactory:
    """Creates the seal of one node each time its root store is opened.

    Args:
        outlasting: Another sealed file, such as the audit key, that must still open after the root store was lost.
        folder: The root store's folder. The id of the key on a token, and a rejection of the PIN, are recorded
            there.
    """

    def __init__(
        self,
        section: SealSection,
        cluster_id: str,
        node_id: str,
        outlasting: Path | None = None,
        folder: Path | None = None,
    ) -> None:
        self._outlasting = outlasting
        self._section = section
        self._cluster_id = cluster_id
        self._node_id = node_id
        self._descriptor_read = False
        self._folder = folder
        self._pin_file: PinFile | None = None
        if section.mode == "pkcs11" and section.secret_file is not None:
            self._pin_file = PinFile(
                section.secret_file, f"token {section.token_label} of {section.module}", folder
            )

    @property
    def mode(self) -> str:
        """keyfile, passphrase, pkcs11 or peers."""
        return self._section.mode

    @property
    def stores(self) -> bool:
        """Whether this mode stores anything on disk; not so in mode peers."""
        return self.mode != "peers"

    @property
    def needs_secret(self) -> bool:
        """Whether the node cannot read the secret itself, so that opening needs it as an argument."""
        is_configured = self._section.secret_file is not None or (
            self._section.secret_fd is not None and not self._descriptor_read
        )
        return self.mode in ("passphrase", "pkcs11") and not is_configured

    def create(self, stored: bytes | None, secret: bytes, abandoned: threading.Event | None = None) -> Seal:
        """Creates the seal. `stored`: the data to open, None for a new store; `secret`: empty: the configured one.

        May take as long as Argon2id or the token needs; `abandoned` ends the wait for a token. Raises SealError.
        """
        if not secret and self.mode == "passphrase":
            *earlier, secret = self._list_configured(stored)
            for attempt in earlier:
                with suppress(SealRejected):
                    return self.create(stored, attempt, abandoned)
        section = self._section
        names = (self._cluster_id, self._node_id)
        match section.mode:
            case "keyfile":
                assert section.key_file is not None
                if stored is not None and not lookup.exists(section.key_file):
                    raise SealError(
                        f"its key file {section.key_file} is missing; mount its disk, or restore it. Only if it "
                        "is lost, remove the sealed file to receive the roots from the cluster again"
                    )
                return KeyFileSeal(section.key_file, *names)
            case "passphrase":
                return PassphraseSeal(
                    secret,
                    stored,
                    *names,
                    memory_kib=section.argon2_memory_kib,
                    passes=section.argon2_passes,
                    lanes=section.argon2_lanes,
                    earlier=self._read_outlasting() if stored is None else b"",
                )
            case "pkcs11":
                return self.use_pin(secret, lambda pin: self._token(pin, stored, abandoned))
            case "peers":
                raise AssertionError("nothing is sealed in mode peers")

    def use_pin[Result](self, pin: bytes, log_in: Callable[[bytes], Result]) -> Result:
        """Calls `log_in` with `pin`; if that is empty, with the configured one. Raises SealError."""
        if pin:
            return log_in(pin)
        with self._pin_file.attempt() if self._pin_file else nullcontext():
            *earlier, pin = self._list_configured(None)
            for attempt in earlier:
                with suppress(PinRejected):
                    return log_in(attempt)
            return log_in(pin)

    def _read_outlasting(self) -> bytes:
        try:
            return self._outlasting.read_bytes() if self._outlasting else b""
        except OSError:
            return b""

    def _token(self, pin: bytes, stored: bytes | None, abandoned: threading.Event | None) -> Seal:
        try:
            from qkms_node.service.root_store.seals.hsm import TokenSeal
        except ImportError as error:
            raise SealError(f"[seal] mode pkcs11 needs python-pkcs11; {advise_extra('pkcs11')}") from error
        section = self._section
        assert section.module is not None
        return TokenSeal(
            section.module,
            section.token_label,
            section.key_label,
            pin,
            self._cluster_id,
            self._node_id,
            stored=stored,
            folder=self._folder,
            abandoned=abandoned,
        )

    def _list_configured(self, stored: bytes | None) -> list[bytes]:
        passphrase = self.mode == "passphrase"
        content = self._read_configured("passphrase" if passphrase else "PIN")
        try:
            return list_unseal_attempts(
                content, stored_passphrase=passphrase and stored is not None, multiline=passphrase
            )
        except InvalidInput as error:
            raise SealError(f"{self._section.secret_file or 'seal.secret_fd'}: {error}") from None

    def _read_configured(self, what: str) -> bytes:
        if self._section.secret_file is not None:
            return _from_file(self._section.secret_file)
        if self._section.secret_fd is not None and not self._descriptor_read:
            self._descriptor_read = True
            return _from_descriptor(self._section.secret_fd)
        raise SecretNeeded(f"the {what} is needed; run `qkms-node unseal` here, or `qkms unseal` as an operator")


def _from_file(path: Path) -> bytes:
    try:
        exposed = describe_exposure(path)
        secret = read_file(path)
    except OSError as error:
        raise SealError(
            f"seal.secret_file {describe_secret_file(path)}: cannot read the secret: {error.strerror}"
        ) from None
    if exposed:
        raise SealError(f"{path}: {exposed}")
    return secret


def _from_descriptor(number: int) -> bytes:
    try:
        return read_descriptor(number, MAX_SEAL_INPUT_BYTES)
    except OSError as error:
        raise SealError(f"seal.secret_fd {number}: cannot read the secret: {error.strerror}") from error
