"""Mode pkcs11 with tokens that choose the IV for AES-GCM. Each use is a process: it can load only one library."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from hsms import softhsm

USE = """
import sys
from pathlib import Path
from qkms_node.service.root_store.seals.hsm import TokenSeal
from qkms_node.service.root_store.seals.seal import SealError

module, pin, *sealed = sys.argv[1:]
try:
    stored = bytes.fromhex(sealed[0]) if sealed else None
    seal = TokenSeal(Path(module), "qkms", "root", pin.encode(), "cluster", "node-1", stored=stored)
    data = [bytes.fromhex(each) for each in sealed] or [seal.seal(b"payload"), seal.seal(b"payload")]
    assert {seal.open(each) for each in data} == {b"payload"}
    print(*(each.hex() for each in data))
except SealError as error:
    print("refused:", error)
"""


def use(module: Path, *sealed: str) -> list[str]:
    """Seals twice, or opens sealed data; returns the output, or the sealed data in hexadecimal."""
    command = [sys.executable, "-c", USE, str(module), softhsm.PIN.decode(), *sealed]
    return subprocess.run(command, check=True, capture_output=True, text=True, env=os.environ).stdout.split()


@pytest.fixture
def real(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    module = softhsm.module()
    if module is None:
        pytest.skip("SoftHSM2 is not installed: run `make test-tools` as root")
    for name, value in softhsm.make_token(tmp_path, "qkms").items():
        monkeypatch.setenv(name, value)
    return module


def test_the_iv_chosen_by_the_token_is_stored(real: Path, tmp_path: Path) -> None:
    own = softhsm.with_ivs_of_its_own(tmp_path, silent=False)
    if own is None:
        pytest.skip("there is no C compiler")
    sealed = use(own)
    ivs = {each[2:26] for each in sealed}
    assert len(ivs) == 2
    assert "0" * 24 not in ivs
    assert use(real, *sealed) == sealed, "any token with the same key opens it"
    assert use(own, *use(real)), "and it opens data sealed with an IV of ours"


def test_a_token_that_hides_its_iv_is_refused_at_once(real: Path, tmp_path: Path) -> None:
    own = softhsm.with_ivs_of_its_own(tmp_path, silent=True)
    if own is None:
        pytest.skip("there is no C compiler")
    said = " ".join(use(own))
    assert said.startswith("refused: token qkms of ")
    assert "cannot unwrap what it wrapped" in said
