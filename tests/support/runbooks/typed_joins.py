"""Types the commands with which a node joins a `RunbookCluster`."""

import re
from concurrent.futures import ThreadPoolExecutor

from qkms_dev.cluster.waits import NotYet, wait_for
from runbooks.walkthrough import by_hand, read_blocks


def find_join(printed):
    """Returns the printed `qkms-node join` command, and its token. Raises NotYet."""
    shown = re.search(r"^ +(PATH=\S+\s+qkms-node join .*?)\nThe token: (\S+)", printed, re.DOTALL | re.MULTILINE)
    if shown is None:
        raise NotYet(printed)
    return shown.groups()


def join(cluster, printed, host):
    """Types the printed command on a new host; returns its output."""
    command, token = find_join(printed)
    (cluster.folder / host).mkdir()
    return cluster.shell.run(command, host, f"{token}\n")


def run_while_joining(shell, line, screen, on_new_host):
    """Types `line`, and passes its output to `on_new_host` once that has a token; returns the whole output."""
    screen.write_text("")
    terminal = ThreadPoolExecutor()
    typed = terminal.submit(shell.run, f"{line} 2>&1 | tee -a {screen}")
    terminal.shutdown(wait=False)  # after a failure, the command may wait for long

    def require_printed():
        assert not typed.done(), typed.result()
        find_join(screen.read_text())

    wait_for("the join command", require_printed, 60)
    on_new_host(screen.read_text())
    return typed.result()


def replace_while_joining(cluster, line, host, node, supply=lambda output: None):
    """Types `line` in one terminal, and on the new host what that prints; returns the first terminal's output."""
    [_, install] = read_blocks("operate/members.md", "Replace a node")

    def on_new_host(printed):
        supply(join(cluster, printed, host))
        cluster.shell.run(by_hand(install, f"{node}/node.toml"), host)

    return run_while_joining(cluster.shell, line, cluster.folder / f"{host}.out", on_new_host)
