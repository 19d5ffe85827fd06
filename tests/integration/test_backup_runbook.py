"""Types docs/operate/backup.md on a cluster with a running service, whose nodes share one backup folder."""

import json
import re

import pytest

from qkms_client.cli.printing.failure import REFUSED, UNTRUSTED
from qkms_dev.cluster.waits import NotYet, wait_for
from runbooks.runbook_cluster import NODES, open_runbook_cluster
from runbooks.walkthrough import by_hand, read_blocks, require_shown

PAGE = "operate/backup.md"
CONFIG = "example/node-1/node.toml"

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def test_backups_are_scheduled_saved_and_checked(tmp_path):
    (folder := tmp_path / "mounted").mkdir()
    section = read_blocks(PAGE, "Schedule backups")[0].replace("/mnt/backups", str(folder))
    show = read_blocks(PAGE, "Check a folder")[0].replace("/mnt/backups", str(folder))

    def configure(cluster):
        for node in NODES:
            config = cluster.folder / "example" / node / "node.toml"
            config.write_text(f"{config.read_text()}\n{section}")

    def wait_for_signatures(count):
        def probe():
            if len(found := sorted(folder.glob("*.backup.signature"))) < count:
                raise NotYet(str(found))

        wait_for(f"{count} backups", probe, 90)

    with open_runbook_cluster(tmp_path, configure) as cluster:
        shell = cluster.shell
        service = cluster.attach()
        shell.wait_until(
            "qkms status --json", r'"failure": "no backup is made, because the cluster has no recovery key', 3
        )
        shell.run(*read_blocks(PAGE, "Create recovery shares"))
        wait_for_signatures(1)
        shell.wait_until("qkms status --json", r'"failure": "no backup', 0)
        assert re.search(
            r"intact, signed by spiffe://example/node/node-\d; 2 keys", shell.run(by_hand(show, CONFIG))
        )
        statuses = json.loads(shell.run("qkms status --json"))
        assert all(statuses[node]["backup"]["last_time"] for node in NODES)

        shell.run(*read_blocks(PAGE, "Save a backup"))
        shares = "".join(path.read_text() for path in sorted((tmp_path / "var/shares").iterdir())[:3])
        assert shell.run("".join(read_blocks(PAGE, "Check a backup")), typed=shares).count(": intact") == 2

        setup, crontab = read_blocks(PAGE, "Save backups from cron")
        shell.run(setup)
        job = crontab.split(maxsplit=5)[5].replace("\\%", "%").strip()
        shell.run(f"env -i PATH=$PATH sh -c '{job}'")
        assert "intact, signed" in shell.run("qkms backup check keys-*.backup")
        own = "qkms --profile backups/profile.toml backup save own --passphrase-file -"
        assert "PERMISSION_DENIED" in shell.run(own, typed="a passphrase of its own", status=REFUSED)

        cluster.require_watched(service)
        assert not service.errors
        damaged, *others = sorted(folder.glob("*.backup"))
        assert len(others) < 2, "the nodes make one backup between them, unless they race"
        for path in (damaged, *others):
            path.write_bytes(path.read_bytes()[:-1])
        assert "FAILED" in shell.run(f"qkms backup check {folder}", status=UNTRUSTED)
        shell.stop("example/node-1")
        cluster.start("node-1")
        wait_for_signatures(len(others) + 2)
        shell.run(f"qkms backup check {max(folder.glob('*.backup'))}")
        shell.wait_until(f"cat {folder}/audit/* | grep -m1 rotate_key; true", "rotate_key")
        shell.run(f"rm {' '.join(map(str, (damaged, *others)))}")
        require_shown(PAGE, "Check a folder", shell.run(by_hand(show, CONFIG)))

        look_up, replace = read_blocks(PAGE, "Replace the shares")
        shell.run(replace.replace("SET", re.search(r"set (\w+):", shell.run(look_up))[1]))
        assert len(list((tmp_path / "var/shares").iterdir())) == 10
        shell.require_shown(
            PAGE, "Create recovery shares", "Save a backup", "Check a backup", "Replace the shares"
        )
