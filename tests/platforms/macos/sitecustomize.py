"""Imitates macOS in a Python on Linux. Name this folder in PYTHONPATH; child processes then inherit it:

    PYTHONPATH=$PWD/tests/platforms/macos .venv/bin/qkms-chaos demo

It removes the names that Python lacks on macOS, hides /proc, /sys and /dev/shm, allows 256 open files, and tells
the modules of qkms that the platform is darwin. So it finds missing names and paths, and runs our branches for
macOS. It cannot show what the kernel, the file system or a native library does differently. F_FULLFSYNC is only
an fsync here, and `libsystem` stands in for the functions for ACLs and extended attributes.
"""

import ctypes
import errno
import fcntl
import os
import resource
import select
import selectors
import signal
import socket
import subprocess
import sys
import time

import libsystem

MISSING = {
    os: "fdatasync posix_fallocate posix_fadvise memfd_create eventfd pipe2 pidfd_open sched_getaffinity "
    "sched_setaffinity getxattr setxattr listxattr removexattr splice copy_file_range getrandom unshare setns "
    "getresuid setresuid O_TMPFILE O_PATH O_DIRECT O_NOATIME",
    socket: "TCP_KEEPIDLE TCP_USER_TIMEOUT TCP_INFO TCP_CORK TCP_QUICKACK SO_PEERCRED SOCK_NONBLOCK SOCK_CLOEXEC "
    "MSG_MORE",
    select: "epoll",
    selectors: "EpollSelector",
    time: "CLOCK_BOOTTIME",
    resource: "prlimit RUSAGE_THREAD",
    signal: "sigwaitinfo sigtimedwait pidfd_send_signal",
    fcntl: "F_OFD_SETLK F_SETPIPE_SZ F_GETPIPE_SZ",
}
NOT_IN_LIBC = {"malloc_trim", "mallopt", "prctl", "memfd_create", "unshare"}
HIDDEN = ("/proc/", "/sys/", "/dev/shm/", "/dev/stdout/", "/dev/fd/1/")
"""The last two only duplicate the descriptor on macOS, so they cannot be read."""
OPEN_FILES = 256
MAX_OPEN_FILES = 10_240  # as setrlimit(2) describes it; recent releases may permit more
HARD_LIMIT = resource.getrlimit(resource.RLIMIT_NOFILE)[1]


def get_platform(name):
    """Other libraries were installed for Linux, so only qkms is told otherwise."""
    if name != "platform":
        raise AttributeError(f"module 'sys' has no attribute {name!r}")
    caller = sys._getframe(1)
    is_ours = caller.f_globals.get("__name__", "").startswith("qkms") or "qkms_dev" in caller.f_code.co_filename
    return "darwin" if is_ours else "linux"


def hide(path):
    if isinstance(path, str | os.PathLike) and f"{os.fspath(path)}/".startswith(HIDDEN):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), os.fspath(path))


def audit(event, args):
    if event in ("open", "os.listdir", "os.scandir", "os.chdir"):
        hide(args[0])
    elif event == "ctypes.dlsym" and args[1] in NOT_IN_LIBC:
        raise AttributeError(args[1])


def stat(path, *args, real=os.stat, **options):
    hide(path)
    return real(path, *args, **options)


def control_file(file, command, *args, real=fcntl.fcntl, fsync=os.fsync):
    if command == fcntl.F_FULLFSYNC:
        return fsync(file) or 0
    if command == fcntl.F_GETPATH:
        return os.readlink(b"/proc/self/fd/%d" % file).ljust(len(args[0]), b"\0")  # noqa: PTH115
    return real(file, command, *args)


def refuse_fsync(file, real=os.fsync):
    """On a Mac, the mistake would show only after a power cut."""
    if sys._getframe(1).f_globals.get("__name__", "").startswith("qkms"):
        raise AssertionError("fsync leaves the data in the disk's cache; use qkms.system.sync")
    real(file)


def getrlimit(kind, real=resource.getrlimit):
    return (real(kind)[0], resource.RLIM_INFINITY) if kind == resource.RLIMIT_NOFILE else real(kind)


def setrlimit(kind, limits, real=resource.setrlimit):
    if kind == resource.RLIMIT_NOFILE:
        if not 0 <= limits[0] <= MAX_OPEN_FILES:
            raise ValueError("current limit exceeds maximum limit")
        limits = min(limits[0], HARD_LIMIT), HARD_LIMIT
    real(kind, limits)


def start_process(self, arguments, *args, real=subprocess.Popen.__init__, **options):
    if not isinstance(arguments, str) and list(arguments[1:3]) == ["-I", "-S"]:  # would not load this module
        arguments = [arguments[0], "-P", *arguments[3:]]
    real(self, arguments, *args, **options)


def load_library(self, name, *args, real=ctypes.CDLL.__init__, **options):
    real(self, None if name == libsystem.PATH else name, *args, **options)
    if name == libsystem.PATH:
        vars(self).update(libsystem.FUNCTIONS)


socket.TCP_KEEPALIVE = socket.TCP_KEEPIDLE
os.process_cpu_count = os.cpu_count
selectors.DefaultSelector = selectors.PollSelector
for module, names in MISSING.items():
    for missing in names.split():
        vars(module).pop(missing, None)

sys.__getattr__ = get_platform
del sys.platform
sys.addaudithook(audit)

for group in (os.supports_dir_fd, os.supports_fd, os.supports_follow_symlinks):
    group.add(stat)
os.stat = stat
os.fsync = refuse_fsync
fcntl.F_GETPATH = 50
fcntl.F_FULLFSYNC = 51
fcntl.fcntl = control_file
resource.getrlimit = getrlimit
resource.setrlimit = setrlimit
resource.setrlimit(resource.RLIMIT_NOFILE, (OPEN_FILES, resource.RLIM_INFINITY))
subprocess.Popen.__init__ = start_process
ctypes.CDLL.__init__ = load_library
