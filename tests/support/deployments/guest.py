"""Drives a Debian guest with a real systemd, from the image that tests/guest/build-image makes.

The guest has one emulated CPU, a TPM, three disks, and no network device. Scripts reach it over a serial port.
"""

import base64
import socket
import subprocess
import uuid
from pathlib import Path

from qkms_dev.cluster.waits import NotYet, wait_for

DISKS = ("data", "backups")
TIMEOUT_S = 900
MACHINE = """
    qemu-system-x86_64 -accel tcg -cpu Westmere -smp 1 -m 3G -nic none -nodefaults -display none -no-reboot
    -kernel image/vmlinuz -initrd image/initrd -device virtio-rng-pci -monitor unix:monitor.sock,server,nowait
    -serial file:console.log -serial unix:shell.sock,server,nowait
    -drive if=none,id=system,file=system.qcow2 -device virtio-blk-pci,drive=system
    -chardev socket,id=c,path=tpm.sock -tpmdev emulator,id=t,chardev=c -device tpm-tis,tpmdev=t
"""
TPM = "swtpm socket --tpm2 --terminate --tpmstate dir=tpm --ctrl type=unixio,path=tpm.sock"
# Without random addresses, the emulator translates each library only once.
KERNEL = (
    "root=/dev/vda rw console=ttyS0 quiet norandmaps mitigations=off init_on_alloc=0 no_timer_check "
    "cryptomgr.notests"
)


class Guest:
    """A machine whose disks, sockets and `console.log` are in `folder`."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._processes: list[subprocess.Popen] = []

    def create_disks(self, image: Path) -> None:
        """Creates a system disk on top of the image, and two new ext4 disks."""
        (self._folder / "image").symlink_to(image)
        (self._folder / "tpm").mkdir()
        commands = ["qemu-img create -q -f qcow2 -F raw -b image/system.raw system.qcow2"]
        commands += [f"mke2fs -q -t ext4 -L {disk} {disk}.raw 2G" for disk in DISKS]
        for command in commands:
            subprocess.run(command.split(), cwd=self._folder, check=True)

    def boot(self, attached: tuple[str, ...] = DISKS) -> None:
        """Returns when the guest runs scripts, which is before its services have started."""
        words = [*MACHINE.split(), "-append", KERNEL]
        for disk in DISKS:
            words += ["-drive", f"if=none,id={disk},format=raw,file={disk}.raw"]
        for disk in attached:
            words += ["-device", f"virtio-blk-pci,drive={disk}"]
        self._start(TPM.split(), "tpm.sock")
        self._start(words, "shell.sock")

        def probe():
            try:
                self._execute("true", 3)
            except TimeoutError:
                raise NotYet((self._folder / "console.log").read_text()) from None

        wait_for("the guest", probe, TIMEOUT_S)

    def run(self, script: str, status: int = 0) -> str:
        """Runs a script as root until its first failure, and returns its output."""
        ended, output = self._execute(f"set -e\n{script}", TIMEOUT_S)
        print(f"# {script}\n{output}", flush=True)
        assert ended == status, f"{script}\n{output}"
        return output

    def attach(self, disk: str) -> None:
        """Plugs in a disk that was missing at the boot."""
        with self._connect("monitor.sock", TIMEOUT_S) as connection:
            connection.sendall(f"device_add virtio-blk-pci,drive={disk}\n".encode())
            seen = b""
            while seen.count(b"(qemu)") < 2:
                received = connection.recv(65536)
                assert received, "the emulator has ended"
                seen += received

    def shut_down(self) -> None:
        """Stops the guest in good order."""
        self.run("systemd-run --on-active=1 --timer-property=AccuracySec=1 systemctl poweroff")
        while self._processes:
            self._processes[-1].wait(TIMEOUT_S)
            self._processes.pop()

    def cut_power(self) -> None:
        """Loses the guest's page cache, but no write that has reached a virtual disk."""
        while self._processes:
            process = self._processes.pop()
            process.kill()
            process.wait()

    def _start(self, words: list[str], socket_name: str) -> None:
        path = self._folder / socket_name
        path.unlink(missing_ok=True)
        self._processes.append(subprocess.Popen(words, cwd=self._folder, stdin=subprocess.DEVNULL))

        def probe():
            if not path.exists():
                raise NotYet(f"{words[0]} has not created {path}")

        wait_for(words[0], probe, 60)

    def _connect(self, name: str, timeout_s: float) -> socket.socket:
        connection = socket.socket(socket.AF_UNIX)
        connection.settimeout(timeout_s)
        connection.connect(str(self._folder / name))
        return connection

    def _execute(self, script: str, timeout_s: float) -> tuple[int, str]:
        mark = uuid.uuid4().hex.encode()
        output = b""
        with self._connect("shell.sock", timeout_s) as connection, connection.makefile("rb") as lines:
            connection.sendall(mark + b" " + base64.b64encode(script.encode()) + b"\n")
            for line in lines:
                text, _, status = line.partition(mark)
                output += text
                if status.strip().isdigit():
                    return int(status), output.decode(errors="replace")
        raise AssertionError(f"the guest has gone; see {self._folder}/console.log")
