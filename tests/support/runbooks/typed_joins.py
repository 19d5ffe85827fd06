"""Types the commands with which a node joins a `RunbookCluster`."""

import re
from concurrent.futures import ThreadPoolExecutor

from qkms_dev.cluster.waits import NotYet, wait_for
from runbooks.walkthrough import by_hand, read_blocks


def join(cluster, printed, host):
    """Types the printed command on a new host; returns its output."""
    shown = re.search(r"^ +(qkms-node join .*?)\nThe token: (\S+)", printed, re.DOTALL | re.MULTILINE)
    if shown is None:
        raise NotYet(printed)
    (cluster.folder / host).mkdir()
    return cluster.shell.run(shown[1], host, f"{shown[2]}\n")


def replace_while_joining(cluster, line, host, node, supply=lambda output: None):
    """Types `line` in one terminal, and on the new host what that prints; returns the first terminal's output."""
    [_, install] = read_blocks("operate/members.md", "Replace a node")
    screen = cluster.folder / f"{host}.out"
    screen.touch()
    with ThreadPoolExecutor() as terminal:
        typed = terminal.submit(cluster.shell.run, f"{line} 2>&1 | tee -a {screen}")

        def join_once_printed():
            assert not typed.done(), typed.result()
            return join(cluster, screen.read_text(), host)

        supply(wait_for("the join command", join_once_printed, 60))
        cluster.shell.run(by_hand(install, f"{node}/node.toml"), host)
        return typed.result()
