"""Resolves the paths in a KME's file or a network file, which are relative to that file.

Release 0.1.0 resolved them against the working directory. A file that works that way keeps its meaning, with a
warning, so that no KME changes its certificate or abandons its key store.
"""

from collections.abc import Callable, Mapping
from pathlib import Path

from msgspec.structs import asdict, replace

from qkms.fs.paths import configured_path
from qkms_qkd.kme.config.toml_files import SettingsError
from qkms_qkd.kme.settings import DATABASE_NAME, Settings, TlsSection

Warn = Callable[[str], object]


def resolve_settings(settings: Settings, folder: Path, warn: Warn) -> Settings:
    """Resolves the paths of settings that were read from a file in `folder`. Raises SettingsError."""
    paths = asdict(settings.tls) | {"data_dir": settings.kme.data_dir}
    needed = {f"tls.{name}": text for name, text in asdict(settings.tls).items()}
    if (settings.kme.folder() / DATABASE_NAME).exists():
        needed["data_dir"] = settings.kme.data_dir
    base = choose_base(needed, folder, warn)
    resolved = {name: str(resolve_path(name, text, base)) for name, text in paths.items()}
    kme = replace(settings.kme, data_dir=resolved.pop("data_dir"))
    return replace(settings, kme=kme, tls=TlsSection(**resolved))


def choose_base(needed: Mapping[str, str], folder: Path, warn: Warn) -> Path:
    """Returns `folder`, unless the working directory has all of the `needed` paths, which are given by field."""
    here = {field: resolve_path(field, text, Path()) for field, text in needed.items()}
    different = [field for field, path in here.items() if path.resolve() != (folder / path).resolve()]
    if not different or not all(path.exists() for path in here.values()):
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
