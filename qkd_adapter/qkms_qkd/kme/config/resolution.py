"""Resolves the settings that depend on files: paths, and the trust domain of peer KMEs.

Paths are relative to the file that names them. Release 0.1.0 resolved them against the working directory. A file
that works that way keeps its meaning, with a warning, so that no KME changes its certificate or abandons its key
store.
"""

import re
from collections.abc import Callable, Mapping
from pathlib import Path

from cryptography import x509
from msgspec.structs import asdict, replace

from qkms.crypto.unreadable import UNREADABLE
from qkms.fs import lookup
from qkms.fs.paths import configured_path
from qkms.fs.pem import read_pem
from qkms_qkd.kme.config.settings import DATABASE_NAME, DEFAULT_TRUST_DOMAIN, Settings, TlsSection
from qkms_qkd.kme.config.toml_files import SettingsError

Warn = Callable[[str], object]


def resolve_settings(settings: Settings, folder: Path, warn: Warn) -> Settings:
    """Resolves the paths of settings that were read from a file in `folder`. Raises SettingsError."""
    paths = asdict(settings.tls) | {"data_dir": settings.kme.data_dir}
    needed = {f"tls.{name}": text for name, text in asdict(settings.tls).items()}
    if _can_use_working_directory() and lookup.exists(settings.kme.folder() / DATABASE_NAME):
        needed["data_dir"] = settings.kme.data_dir
    base = choose_base(needed, folder, warn)
    resolved = {name: str(resolve_path(name, text, base)) for name, text in paths.items()}
    kme = replace(settings.kme, data_dir=resolved.pop("data_dir"))
    return replace(settings, kme=kme, tls=TlsSection(**resolved))


def _can_use_working_directory() -> bool:
    """After `sudo -u`, it is often a home folder that this user may not enter."""
    return lookup.is_visible(Path())


def choose_base(needed: Mapping[str, str], folder: Path, warn: Warn) -> Path:
    """Returns `folder`, unless the working directory has all of the `needed` paths, which are given by field."""
    here = {field: resolve_path(field, text, Path()) for field, text in needed.items()}
    different = [field for field, path in here.items() if path.resolve() != (folder / path).resolve()]
    if not different or not _can_use_working_directory() or not all(map(lookup.exists, here.values())):
        return folder
    warn(
        f"{', '.join(different)}: read relative to the working directory {Path.cwd()}; "
        f"write all paths relative to the file's folder, {folder.resolve()}, or in full"
    )
    return Path()


def resolve_path(field: str, text: str, base: Path) -> Path:
    """Resolves the path in this field. Raises SettingsError."""
    try:
        return configured_path(base, text)
    except ValueError as error:
        raise SettingsError(field, str(error)) from None


def resolve_trust_domain(settings: Settings, warn: Warn) -> Settings:
    """Fills an empty `trust_domain` from the KME's own certificate, and warns if the two differ."""
    own = _read_trust_domain(settings.tls.files().certificate)
    domain = settings.kme.trust_domain or own or DEFAULT_TRUST_DOMAIN
    if own not in (None, domain) and not all(link.peer_identity for link in settings.links):
        warn(
            f"trust_domain: {settings.kme.id} accepts only peers of {domain}, but its own certificate belongs to "
            f'{own}; if theirs do too, set trust_domain = "{own}"'
        )
    return replace(settings, kme=replace(settings.kme, trust_domain=domain))


def _read_trust_domain(path: Path) -> str | None:
    """Returns None without a SPIFFE id, and for an unreadable file, which TLS reports when the KME starts."""
    try:
        extensions = x509.load_pem_x509_certificate(read_pem(path)).extensions
        names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except (OSError, *UNREADABLE):
        return None
    uri = next(iter(names.get_values_for_type(x509.UniformResourceIdentifier)), "")
    found = re.match("spiffe://([^/]+)/", uri)
    return found[1] if found else None
