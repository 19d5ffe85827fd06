"""What docs/develop/keys.md and docs/integrations/ say about keys, beyond the states of `key_model`."""

from collections import defaultdict
from dataclasses import dataclass, field

from ledgers import key_model

AES = "AES_256_GCM"
HMAC = "HMAC_SHA256"
ED25519 = "ED25519"
KEM = "ML_KEM_768"
VAULT_TYPES = {AES: "aes256-gcm96", HMAC: "hmac", ED25519: "ed25519"}
DEFAULT_GRACE_MS = 86_400_000
CLOSED = {
    "PRE_ACTIVATION": "VERSION_STAGED",
    "SUSPENDED": "VERSION_DISABLED",
    "COMPROMISED": "VERSION_COMPROMISED",
    "DESTROY_SCHEDULED": "VERSION_DESTROYED",
    "DESTROYED": "VERSION_DESTROYED",
}


@dataclass(eq=False)
class Material:
    """The secret of a version, which its copies in backups share. `seen`: what responses have shown of it."""

    seen: dict = field(default_factory=dict)

    def agrees(self, what, value):
        """Whether `value` equals what was first seen of `what`."""
        return self.seen.setdefault(what, value) == value


@dataclass(eq=False)
class Key(key_model.Key):
    """`origin`: native, vault or kmip. `protected`: locked, or guarded by Vault's `deletion_allowed`.

    `erase_ms`: of a key that Vault's API has deleted. `asked`: the version that the current call uses, or 0.
    """

    name: str = ""
    algorithm: str = AES
    origin: str = "native"
    creator: str = ""
    exportable: bool = False
    allows_backup: bool = False
    allows_older: bool = False
    allows_compromised: bool = False
    needs_context: bool = False
    least_protecting: int = 0
    least_kept: int = 0
    left_out: int = 0
    erase_ms: int = 0
    asked: int = 0
    staleness_ms: int = 30_000
    labels: dict = field(default_factory=dict)
    materials: dict = field(default_factory=lambda: defaultdict(Material))

    __eq__ = object.__eq__
    __hash__ = object.__hash__

    def numbered(self, number):
        """A backup lacks the versions that were trimmed."""
        return super().numbered(number) if number > self.left_out else None

    def choose_grace(self, number):
        return DEFAULT_GRACE_MS * (32 if self.is_in_use() and number != self.primary else 1)

    def is_guarded_against(self, number):
        """Whether the key is guarded, which lets a caller with keys.update destroy this version."""
        return self.protected and self.origin == "vault" and number != self.primary

    def protects(self, number):
        return self.protected and not self.is_guarded_against(number)

    def is_searched(self, number):
        """Whether `mac_all_versions` tries this version, so that it cannot be destroyed."""
        version = self.numbered(number)
        is_index = self.algorithm == HMAC and self.allows_older and self.is_in_use() and not self.protects(number)
        is_kept = version is not None and version.activated and not version.state.startswith("DESTROY")
        return is_index and is_kept and self.primary != number >= max(self.least, self.least_protecting)

    def destroy(self, number, *arguments, **options):
        return "ILLEGAL_TRANSITION" if self.is_searched(number) else super().destroy(number, *arguments, **options)

    def disable(self, number):
        is_index = self.algorithm == HMAC and self.allows_older and self.is_in_use()
        is_older = self.primary != number >= max(self.least, self.least_protecting)
        if is_index and is_older and (version := self.numbered(number)) and version.state == "DEACTIVATED":
            return "ILLEGAL_TRANSITION"
        return super().disable(number)

    def path(self, operation, *rest):
        """The path of an operation in Vault's API."""
        mount, _, name = self.name.rpartition(":")
        return "/".join((mount or "transit", operation, name, *map(str, rest)))

    def list_refusals(self, number, *, protects=False, algorithm=None):
        """The codes with which a use of a version may be refused; none if it must be served."""
        self.asked = number
        version = self.numbered(number)
        if version is None:
            closed = "VERSION_NOT_FOUND" if number else "NO_PRIMARY_VERSION"
        elif version.state == "COMPROMISED" and self.allows_compromised and not protects:
            closed = ""
        else:
            closed = CLOSED.get(version.state, "VERSION_DISABLED" if protects and version.deactivated else "")
        reasons = {
            closed: closed,
            "KEY_DISABLED": self.disabled,
            "VERSION_TOO_OLD": number < max(self.least, self.least_protecting if protects else 0),
            "ALGORITHM_UNSUITABLE": algorithm not in (None, self.algorithm),
        }
        return {code for code, applies in reasons.items() if applies}


@dataclass(frozen=True)
class Product:
    """A ciphertext, MAC, signature or encapsulation, with the data that it was made of."""

    name: str
    algorithm: str
    number: int
    material: Material
    data: bytes
    output: bytes
    context: dict
