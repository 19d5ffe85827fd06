"""An in-memory server that can lose its data and restore a backup while its clients keep running."""

import io
import shutil

from qkms_client.testing.server import NODE_ID, MemoryServer
from qkms_dev.cluster.waits import patient

PASSPHRASE = b"a passphrase of these tests"


class LosableServer(MemoryServer):
    def __init__(self):
        super().__init__(timeout_s=patient(30))

    def back_up(self):
        file = io.BytesIO()
        with self.client("operator") as operator:
            operator.save_backup(file.write, passphrase=PASSPHRASE, argon2_memory_kib=65_536)
        return file.getvalue()

    def lose_data(self):
        """Starts an empty node with the same address and certificate."""
        self._run(self._node.stop())
        shutil.rmtree(self._config.node.data_dir)
        self._config.node.data_dir.mkdir(mode=0o700)
        self._node = self._run(self._start())

    def restore(self, backup):
        with self.client("operator") as operator:
            operator.restore_backup(io.BytesIO(backup), NODE_ID, passphrase=PASSPHRASE)
