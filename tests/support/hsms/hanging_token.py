"""A fixture for a SoftHSM2 token whose calls hang on request."""

from dataclasses import dataclass
from pathlib import Path

import pytest

from hsms import softhsm
from qkms_dev.cluster.waits import NotYet, wait_for
from qkms_node.config.sections import SealSection


@dataclass
class Token:
    folder: Path
    section: SealSection

    def hang(self):
        (self.folder / "hung").unlink(missing_ok=True)
        (self.folder / "hang").touch()

    def recover(self):
        (self.folder / "hang").unlink(missing_ok=True)

    def wait_hung(self):
        """Returns the process that hangs in a call."""

        def probe():
            if not (self.folder / "hung").exists():
                raise NotYet("no call has reached the token")
            return int((self.folder / "hung").read_text())

        return wait_for("a call to hang", probe, 30)


@pytest.fixture
def token(tmp_path, monkeypatch):
    folder = tmp_path / "token"
    folder.mkdir()
    module = softhsm.hanging(folder)
    if module is None:
        pytest.skip("needs SoftHSM2 and a C compiler: run `make test-tools` as root")
    for name, value in softhsm.make_token(folder, "qkms").items():
        monkeypatch.setenv(name, value)
    pin = folder / "pin"
    pin.write_bytes(softhsm.PIN)
    pin.chmod(0o600)
    made = Token(folder, SealSection(mode="pkcs11", module=module, token_label="qkms", secret_file=pin))
    yield made
    made.recover()
