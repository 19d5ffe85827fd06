"""systemd accepts the units in examples/systemd without a remark, and finds their services well confined."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

UNITS = sorted((Path(__file__).parents[2] / "examples" / "systemd").glob("*.service"))
MAX_EXPOSURE = "20"  # 2.0 on a scale to 10; systemd calls everything above 5 at least medium

pytestmark = [
    pytest.mark.unforked,
    pytest.mark.slow,
    pytest.mark.skipif(
        shutil.which("systemd-analyze") is None, reason="systemd is not installed: run `make test-tools` as root"
    ),
]


def analyze(*arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(["systemd-analyze", *arguments], capture_output=True, text=True)


@pytest.mark.parametrize("unit", UNITS, ids=lambda path: path.stem)
def test_systemd_accepts_and_confines(unit: Path, tmp_path: Path) -> None:
    # The programs of this environment stand in for an installation in /opt/qkms.
    installed = tmp_path / unit.name
    installed.write_text(unit.read_text().replace("/opt/qkms/bin", str(Path(sys.executable).parent)))
    verified = analyze("verify", str(installed))
    assert (verified.returncode, verified.stdout + verified.stderr) == (0, "")
    judged = analyze("security", "--offline=true", f"--threshold={MAX_EXPOSURE}", "--no-pager", str(installed))
    assert judged.returncode == 0, judged.stdout
    assert " OK " in judged.stdout.splitlines()[-1]


def test_systemd_accepts_the_drop_ins_and_shows_only_the_tokens_devices(tmp_path: Path) -> None:
    installed = tmp_path / "qkms-node@.service"
    (tmp_path / f"{installed.name}.d").mkdir()
    for path in (UNITS[0].with_name(installed.name), *UNITS[0].parent.glob("[st]*.conf")):
        text = path.read_text().replace("/opt/qkms/bin", str(Path(sys.executable).parent))
        (installed if path.suffix == ".service" else tmp_path / f"{installed.name}.d" / path.name).write_text(text)
    verified = analyze("verify", str(installed))
    assert (verified.returncode, verified.stdout + verified.stderr) == (0, "")
    judged = analyze("security", "--offline=true", "--no-pager", str(installed)).stdout
    assert "Service potentially has access to hardware devices" in judged
    assert "/dev/tpmrm0:rw" in judged
    assert " OK " in judged.splitlines()[-1]
