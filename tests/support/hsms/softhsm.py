"""Creates SoftHSM2 tokens for tests."""

import os
import shutil
import subprocess
from pathlib import Path

PIN = b"pin-of-the-test-token"
"""Not eight digits: a test searches files for it, and random hexadecimal digits in them can be the same."""
MODULES = (
    Path("/usr/lib/softhsm/libsofthsm2.so"),
    Path("/usr/lib64/softhsm/libsofthsm.so"),
    Path("/usr/local/lib/softhsm/libsofthsm2.so"),
)


def module() -> Path | None:
    """The PKCS #11 library; None if SoftHSM2 is not installed (`make test-tools`)."""
    return next((path for path in MODULES if path.exists()), None)


def with_ivs_of_its_own(folder: Path, *, silent: bool) -> Path | None:
    """Builds a wrapper of SoftHSM2's library that draws IVs itself (see own_iv_token.c); None without a compiler.

    `silent`: it does not return the IV.
    """
    return _build_wrapper(folder, "own_iv_token", *(["-DSILENT"] if silent else []))


def hanging(folder: Path) -> Path | None:
    """Builds a wrapper that hangs while `folder`/hang exists (see hanging_token.c); None without a compiler."""
    files = (f'-D{name.upper()}="{folder / name}"' for name in ("hang", "hung", "lose", "logins", "generic"))
    return _build_wrapper(folder, "hanging_token", *files)


def _build_wrapper(folder: Path, name: str, *defines: str) -> Path | None:
    compiler = shutil.which("cc")
    real = module()
    if compiler is None or real is None:
        return None
    built = folder / f"{name}.so"
    source = Path(__file__).with_name(f"{name}.c")
    options = ["-std=gnu23", "-shared", "-fPIC", f'-DREAL="{real}"', *defines]
    subprocess.run([compiler, *options, "-o", str(built), str(source), "-ldl"], check=True)
    return built


def make_token(folder: Path, label: str) -> dict[str, str]:
    """Creates a token in `folder`; returns the environment in which the library finds it."""
    (folder / "tokens").mkdir(parents=True)
    configuration = folder / "softhsm2.conf"
    configuration.write_text(
        f"directories.tokendir = {folder}/tokens\nobjectstore.backend = file\nlog.level = ERROR\n"
    )
    environment = {"SOFTHSM2_CONF": str(configuration)}
    command = [
        "softhsm2-util",
        "--init-token",
        "--free",
        "--label",
        label,
        "--pin",
        PIN.decode(),
        "--so-pin",
        "87654321",
    ]
    subprocess.run(command, env=os.environ | environment, check=True, capture_output=True)
    return environment
