"""The Python examples of the pages about integrations run as shown, from `faces.toml`."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from qkms_dev.cluster.waits import patient
from runbooks.walkthrough import require_shown

pytestmark = [pytest.mark.cluster, pytest.mark.slow]
DOCS = Path(__file__).resolve().parents[3] / "docs"


@pytest.mark.parametrize(
    ("page", "printed"),
    [
        ("integrations/vault.md", "dear Alice"),
        ("integrations/xks.md", "'ACTIVE'"),
        ("integrations/kmip.md", "has 32 bytes"),
    ],
)
def test_the_example_of_a_page_runs(page, printed, faces, healthy, tmp_path):
    example = re.findall(r"```python\n(.*?)```", (DOCS / page).read_text(), re.DOTALL)[0]
    (tmp_path / "var").mkdir()
    (tmp_path / "var" / "cluster").symlink_to(healthy.cluster.layout.folder)
    done = subprocess.run(
        [sys.executable, "-i"],
        input=f"{example}\n",
        capture_output=True,
        text=True,
        cwd=tmp_path,
        timeout=patient(60),
        check=False,
    )
    assert printed in done.stdout, done.stderr
    require_shown(page, "Try it", done.stdout)
