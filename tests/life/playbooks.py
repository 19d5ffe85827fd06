"""Ansible installs the last release on hosts with a real systemd, and then upgrades, restarts and restores it.

`make test-playbooks` runs this before a release. The tests are steps in the life of one cluster, so they run in
order. They use the oldest supported Ansible, except where they ask for the newest. The name of this file keeps it
out of the other suites.
"""

import json
import re
import subprocess
from contextlib import closing
from importlib.metadata import version
from pathlib import Path

import pytest

from deployments.playbooks import SHORT_WAY, Site, finish, list_changed, read_failures
from other_servers.other_programs import QUIET, program
from real_clusters import released
from runbooks.documented_commands import ROOT
from runbooks.walkthrough import read_blocks, split_commands
from sdk_programs.attached_service import KEY, LEASED, AttachedService

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.timeout(1200)]

CREATE, INVENTORY, INSTALL, FINISH, CRONTAB = read_blocks("operate/deploy.md", SHORT_WAY)
ALERT, RENEWAL = re.findall(r"out=.*", CRONTAB)
OK = "OK: .*can take 1 node failure"
IMPATIENT = "-e qkms_tries=1"
RESTART = "-e qkms_restart=true"
BECOME = ("[qkms:vars]", "[all:vars]\nansible_become=true")
NODE_3 = "node-3 ansible_host=10.0.0.3"
REPLACED = (NODE_3, "node-4 ansible_host=10.0.0.4")
PACKAGES = "/opt/qkms/lib/*/site-packages"
# The operator starts with the programs of the last release and the playbooks of the new one, and has no sudo.
PREPARE_DESK = """
    sudo rm /etc/sudoers.d/admin
    cp -r /srv/releases/last dist; cd dist
    cp /srv/releases/new/*.{yml,py} .; sha256sum *.* > SHA256SUMS
"""
VAULT = "integrations/vault.md"
VAULT_SERVER = """
disable_mlock = true
storage "file" { path = "/var/lib/vault" }
listener "tcp" { tls_disable = true }
"""
# It starts, restarts and confines Vault as the unit of HashiCorp's packages does.
VAULT_UNIT = """
[Unit]
StartLimitIntervalSec=60
StartLimitBurst=3
[Service]
Type=notify
User=vault
EnvironmentFile=/etc/environment
StateDirectory=vault
ProtectSystem=full
ProtectHome=read-only
NoNewPrivileges=yes
ExecStart=/usr/bin/vault server -config=/etc/vault.d/vault.hcl
Restart=on-failure
RestartSec=5
[Install]
WantedBy=multi-user.target
"""


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    site = Site(tmp_path_factory.mktemp("hosts"))
    try:
        site.control("boot", "desk", "files", 1, 2, 3)
        site.run(PREPARE_DESK)
        yield site
    finally:
        site.control("end")


@pytest.fixture(scope="module")
def service(site):
    site.run(f"qkms keys create {KEY}; qkms keys create {LEASED} --allow-leases; cp -r example/operator service")
    profile, python = site.home / "service/profile.toml", released.install(released.LAST)
    with closing(AttachedService(profile, python, prefix=[*site.command, "beside"])) as running:
        running.wait_until_served()
        yield running


def read_starts(site, *hosts):
    """Returns the id that systemd has given to each running node's start."""
    script = "systemctl is-active -q qkms-node@node-{0}; systemctl show -P InvocationID qkms-node@node-{0}"
    return [site.run(script.format(host), on=host) for host in hosts]


def edit_settings(site, host, old, new):
    site.run(f"sudo sed -i 's/^{old}/{new}/' /etc/qkms/node-{host}/node.toml", on=host)


def kill_during_pip(site, host, name):
    """Cuts a host's power as soon as pip has written this name into site-packages, and boots it again."""
    wait = f"until compgen -G '{PACKAGES}/{name}'; do ((SECONDS < 300)); sleep 0.01; done"
    site.run(f"{wait}; sudo pkill -STOP -x pip", on=host)
    site.control("cut", host)
    site.control("boot", host)


def require_no_failed_call(service):
    service.wait_until_served()
    print(sum("served" in line for line in service.lines), "rounds of four calls were served")
    assert not service.errors


def join(site, printed):
    [command] = re.findall(r"qkms-node join (?:.*\\\n)*.*", printed)
    site.run(f"cd example; {command}", typed=re.findall(r"The token: (\S+)", printed)[0])


def test_the_twelve_commands_end_at_ok(site):
    *commands, check = split_commands(FINISH)
    commands = [
        *split_commands(CREATE),
        f"cat > example/inventory.ini <<'END'\n{INVENTORY}END",
        *split_commands(INSTALL),
        *commands,
        f"timeout 120 sh -c 'until {check}; do sleep 1; done'",  # the first backup takes a few seconds
        f"crontab - <<'END'\n{CRONTAB}END",
    ]
    assert len(commands) == 12
    assert re.search(OK, site.run("\n".join([*commands, "declare -p QKMS_PROFILE >> .profile"])))
    assert site.run(f"{ALERT}\n{RENEWAL}") == ""
    assert ".backup" in site.run("sudo ls /srv/qkms", on="files")
    [oldest] = re.findall(r"`ansible-core` (\S+) or later", (ROOT / "docs/operate/ansible.md").read_text())
    assert f"[core {oldest}." in site.run("pipx list; ansible-playbook --version")


def test_a_second_run_changes_nothing_and_needs_neither_the_folders_nor_local_sudo(site):
    site.run("rm -r dist; cp -r /srv/releases/new dist")
    site.write_inventory(BECOME)
    if "can-restart" not in site.run("qkms cluster --help"):
        assert "pipx install --force" in site.refuse("upgrade")
    site.run(f"{split_commands(CREATE)[0]} --force")
    assert not list_changed(site.play("install"))
    listing = "sudo find /etc /opt/qkms -path '*__pycache__*' -o -type f -printf '%p %T@\\n' | sort | sha256sum"
    before = site.run(listing, on=2), read_starts(site, 1, 2, 3)
    assert site.play("upgrade", "--check").count("would get qkms") == 3
    assert (site.run(listing, on=2), read_starts(site, 1, 2, 3)) == before


def test_the_wrong_hosts_are_refused(site):
    site.control("boot", 4, 5)
    site.run(f"mkdir again; cd again; {split_commands(CREATE)[-1]} --node node-4=10.0.0.4")
    site.run("sudo systemd-sysusers --inline 'u qkms 700'", on=4)
    site.write_inventory(("10.0.0.3", f"10.0.0.5\n{REPLACED[1]}"), ("10.0.0.2", "10.0.0.3"))
    messages = site.refuse("install", "-e qkms_cluster=again/example")
    for problem in ("not from your folder", "This host has node-3.", "lacks the address", "cannot get the id 861"):
        assert problem in messages
    site.write_inventory((NODE_3, f"node-3 ansible_host=10.0.0.4\n{REPLACED[1]}"))
    assert "Two names" in site.refuse("install")
    site.control("erase", 4, 5)
    site.write_inventory((NODE_3, ""))
    assert "The inventory must list" in site.refuse("upgrade")
    site.write_inventory(("10.0.0.3", "10.0.0.9"))
    assert "No route to host" in site.refuse("upgrade")
    site.write_inventory(BECOME)
    edit_settings(site, 2, 'id = "example"', 'id = "staging"')
    assert "your profile's cluster example" in site.refuse("upgrade")
    edit_settings(site, 2, 'id = "staging"', 'id = "example"')


def test_a_host_with_an_old_python_is_refused(site, service):
    site.control("boot", 4)
    site.run("ssh-keygen -R 10.0.0.4")
    site.write_inventory((NODE_3, f"{NODE_3}\n{REPLACED[1]} qkms_python=/usr/bin/python3"))
    assert "name it in qkms_python" in site.refuse("install")
    site.control("erase", 4)
    site.write_inventory(BECOME)
    require_no_failed_call(service)


def test_an_upgrade_ends_when_a_host_dies_during_pip(site, service):
    before = read_starts(site, 2, 3)
    running = site.start(*read_blocks("operate/upgrade.md", SHORT_WAY))
    kill_during_pip(site, 1, "~kms-*")
    output = finish(running, fails=True)
    assert "[node-1]: UNREACHABLE" in output
    assert output.count("TASK [Wait until the cluster can take") == 1
    assert read_starts(site, 2, 3) == before
    assert "~kms" in site.run(f"ls {PACKAGES}", on=1)


def test_the_next_run_repairs_that_host_and_ends_at_a_refused_setting(site, service):
    before = read_starts(site, 3)
    edit_settings(site, 2, "data_dir", "data_dri")
    assert re.search("fatal: .*data_dri.*has ended at node-2", site.play("upgrade", fails=True))
    edit_settings(site, 2, "data_dri", "data_dir")
    assert site.run("find /opt/qkms -name '~*'", on=1) == ""
    assert read_starts(site, 3) == before


def test_an_interrupted_upgrade_finishes_and_no_call_has_failed(site, service):
    running = site.start_playbook("upgrade", "--limit=node-2")
    site.wait_until("pgrep -ax pip", "force-reinstall", on=2)
    site.run("kill -INT -- -$(cat playbook.pid)")
    finish(running, fails=True)
    output = site.play("upgrade", newest=True)
    assert list_changed(output) == ["node-3"]
    assert output.count(f"reports qkms {version('qkms')}") == 3
    assert "DEPRECATION" not in output
    statuses = json.loads(site.run("qkms status --json"))
    assert {status["version"] for status in statuses.values()} == {version("qkms")}
    site.wait_until("qkms status", OK)
    assert not list_changed(site.play("upgrade"))
    assert "the newer" in site.refuse("upgrade", "-e qkms_release=/srv/releases/last")
    require_no_failed_call(service)


def test_a_node_that_reports_another_release_fails_the_run_and_old_leftovers_are_repaired(site, service):
    site.run(f"sudo sed -i 's/^Version:.*/Version: 0.13.0/' {PACKAGES}/qkms-*/METADATA", on=3)
    output = site.play("upgrade", RESTART, "--limit=node-3", fails=True)
    assert "node-3 reports qkms 0.13.0" in read_failures(output)
    site.run(f"cd {PACKAGES}; sudo cp -r qkms-*.dist-info qkms-0.9.0.dist-info", on=3)
    assert list_changed(site.play("upgrade")) == ["node-3"]
    assert "qkms-0.9.0" not in site.run(f"ls {PACKAGES}", on=3)


def test_a_restart_stops_no_node_if_a_setting_is_refused(site, service):
    before = read_starts(site, 1, 2, 3)
    edit_settings(site, 3, "data_dir", "data_dri")
    assert "data_dri" in site.refuse("upgrade", RESTART)
    edit_settings(site, 3, "data_dri", "data_dir")
    assert site.play("upgrade", RESTART, "--check", newest=True).count("would restart") == 3
    assert read_starts(site, 1, 2, 3) == before


def test_a_restart_ends_at_a_node_that_stays_sealed(site, service):
    before = read_starts(site, 2, 3)
    site.run("qkms seal --node node-1")
    output = site.play("upgrade", RESTART, IMPATIENT, fails=True)
    assert re.search("qkms unseal.*has ended at node-1", read_failures(output))
    site.run("qkms unseal --node node-1")
    assert read_starts(site, 2, 3) == before


def test_a_restart_applies_a_setting_and_no_call_has_failed(site, service):
    before = read_starts(site, 1, 2, 3)
    drop_in = "/etc/systemd/system/qkms-node@node-2.service.d/files.conf"
    site.run(f"sudo tee {drop_in}", on=2, typed="[Service]\nLimitNOFILE=12345\n")
    site.run(*read_blocks("operate/ansible.md", "Rolling restart"))
    assert set(before).isdisjoint(read_starts(site, 1, 2, 3))
    assert "12345" in site.run("cat /proc/$(systemctl show -P MainPID qkms-node@node-2)/limits", on=2)
    require_no_failed_call(service)


def test_a_stopped_node_is_reported_and_an_erased_host_is_refused(site):
    site.run("sudo systemctl stop qkms-node@node-3", on=3)
    site.wait_until(ALERT, "^WARNING")
    assert "node-3 is installed, but does not run" in site.refuse("upgrade", RESTART)
    assert "cannot spare node-1" in site.refuse("upgrade", RESTART, IMPATIENT, "--limit=node-1")
    site.control("erase", 3)
    site.control("boot", 3, 4)
    site.run("ssh-keygen -R 10.0.0.3; ssh-keygen -R 10.0.0.4")
    site.run("rm /media/safe/node-3/installed")  # as after an installation by hand
    assert "The cluster may exist already" in site.refuse("install", "-e qkms_cluster=/media/safe")
    assert "This host has no node" in site.refuse("upgrade")


def test_a_failed_installation_under_su_shows_and_leaves_no_secret(site):
    site.run("qkms cluster replace node-3 node-4 --host 10.0.0.4 --ca /media/safe/ca &> replacement &")
    join(site, site.wait_until("cat replacement", "waiting for node-4"))
    site.run("sed -i s/^data_dir/data_dri/ example/node-4/node.toml")
    site.run("echo root:example | sudo chpasswd", on=4)
    site.write_inventory((NODE_3, f"{REPLACED[1]} ansible_become_method=su ansible_become_password=example"))
    # Ansible then deletes no file that it has uploaded, so the search finds whatever has touched the disk.
    site.run("cat > .ansible.cfg", typed="[defaults]\nkeep_remote_files = true\n")
    output = site.play("install", "--limit=node-4 -vvv --diff", fails=True)
    site.run("rm .ansible.cfg")
    assert "journalctl --unit qkms-node@node-4" in output
    paths = [path for end in ("key", "passphrase") for path in site.home.glob(f"example/node-4/*.{end}")]
    assert paths
    secrets = [max(path.read_text().splitlines(), key=len) for path in paths]
    secrets += [max(site.run("tar -chC example/node-4 . | base64").split(), key=lambda line: len(set(line)))]
    assert not any(secret in output for secret in secrets)
    assert "AnsiballZ" in site.run("ls -R .ansible/tmp", on=4)
    search = "sudo grep -rlFf - /tmp /var/tmp /run /dev/shm /root /home"
    assert site.run(search, on=4, typed="\n".join(secrets), fails=True) == ""
    site.run("sudo journalctl --grep qkms-ne[w]", on=4, fails=True)  # Ansible logs the arguments of other tasks


def test_the_replacement_finishes_and_no_call_has_failed(site, service):
    site.run("sed -i s/^data_dri/data_dir/ example/node-4/node.toml")
    site.run("echo 1 | sudo tee /etc/qkms/node-4/bootstrap", on=4)  # a permit that has long expired
    output = site.play("install", newest=True)
    assert int(site.run("sudo cat /etc/qkms/node-4/bootstrap", on=4)) > 1
    assert list_changed(output) == ["node-4"]
    assert "DEPRECATION" not in output
    site.run("rm example/node-4/installed")  # as after an interruption
    site.play("install", "--limit=node-4")
    site.run("test -e example/node-4/installed; rm -r example/node-4")
    site.wait_until("cat replacement", "node-4 has replaced node-3")
    site.wait_until("qkms status", "can take 1 node failure")
    require_no_failed_call(service)


def restore(site, service):
    """Types the page, with the nodes that the cluster had last."""
    script = "".join(read_blocks("operate/restore.md", "Restore with Ansible"))
    script = script.replace("node-3", "node-4").replace("10.0.0.3", "10.0.0.4")
    shares = "$(ls /media/safe/recovery-*-[123].txt | sed s/^/--share-file=/)"
    *commands, check = split_commands(script.replace("backup restore copy", f"backup restore copy {shares}"))
    report = site.run("\n".join(commands))
    assert "2 keys restored" in report
    assert not list(site.home.glob("example/node-*"))
    site.wait_until(check, OK)
    site.wait_until(ALERT, r"\A\Z")
    service.wait_until_served()


def test_the_cluster_is_restored_after_the_loss_of_all_hosts(site, service):
    site.control("erase", 1, 2, 3, 4)
    site.control("boot", 1, 2, 4)
    site.write_inventory(REPLACED, BECOME)
    any_host_key = "--ssh-common-args='-o UserKnownHostsFile=/dev/null -o ControlPath=none'"
    assert "If every node is lost, restore" in site.refuse("install", any_host_key)
    restore(site, service)


def test_the_cluster_is_restored_onto_hosts_that_have_survived(site, service):
    site.run("qkms-node init --ca /media/safe/ca --for-restore --dir early --node node-1=10.0.0.1")
    assert "restore.md#reuse-a-host" in site.refuse("install", "-e qkms_cluster=early")
    [block] = read_blocks("operate/restore.md", "Reuse a host")
    for host in (1, 2, 4):
        site.run(block.replace("node-1", f"node-{host}"), on=host)
    site.run("touch copy/outdated")
    restore(site, service)
    site.run("test ! -e copy/outdated; test -e copy-*/outdated")


def install_vault(site, hosts):
    """Follows the guide's setup and its seal, with a Vault server on host 5."""
    listener, grant, _ = read_blocks(VAULT, "Setup")
    for host in hosts:
        text = listener.replace("10.0.0.1", f"10.0.0.{host}")
        site.run(f"sudo tee -a /etc/qkms/node-{host}/node.toml", on=host, typed=f"\n{text}")
        site.run(f"sudo systemctl restart qkms-node@node-{host}", on=host)
        site.wait_until("qkms status", "can take 1 node failure")
    [token] = re.findall(r"(?m)^qkms\.\S+$", site.run(grant))
    [seal] = read_blocks(VAULT, "Auto-unseal")
    site.control("boot", 5)
    copy = [*site.command, "ssh", "5", "sudo install /dev/stdin /usr/bin/vault"]
    with Path(program("vault")).open("rb") as binary:
        subprocess.run(copy, stdin=binary, check=True)
    for path, text in {
        "environment": "".join(f"{name}={value}\n" for name, value in QUIET.items()),
        "vault.d/qkms-ca.pem": site.run("cat example/operator/ca.pem"),
        "vault.d/vault.hcl": VAULT_SERVER + seal.replace("the token from above", token),
        "systemd/system/vault.service": VAULT_UNIT,
    }.items():
        site.run(f"sudo install -D --mode 644 /dev/stdin /etc/{path}", on=5, typed=text)
    site.run("sudo useradd --system vault; sudo systemctl enable --now vault", on=5)
    site.run("vault operator init -address=http://127.0.0.1:8200; sync", on=5)


def test_after_a_power_cut_the_cluster_and_a_vault_that_starts_first_need_nobody(site):
    hosts = re.findall(r"ansible_host=10.0.0.(\d)", site.run("cat example/inventory.ini"))
    install_vault(site, hosts)
    [before] = json.loads(site.run("qkms token list --json"))
    site.control("cut", 5, *hosts)
    site.control("boot", hosts[0])  # one node is no majority
    site.control("boot", 5)
    site.wait_until("sudo journalctl --boot --unit vault", "Start request repeated too quickly", on=5)

    [drop_in] = read_blocks(VAULT, "Let Vault wait for the cluster")
    path = "/etc/systemd/system/vault.service.d/override.conf"
    site.run(f"sudo install -D --mode 644 /dev/stdin {path}", on=5, typed=drop_in)
    site.control("cut", 5)
    site.control("boot", 5)
    site.wait_until("systemctl show --property NRestarts vault", r"=([4-9]|\d\d)", on=5)
    assert "parsing Seal" not in site.run("sudo journalctl --boot --unit vault", on=5)
    site.control("boot", *hosts)
    site.wait_until("vault status -address=http://127.0.0.1:8200", "Sealed +false", on=5)
    site.wait_until("qkms status", "can take 1 node failure")
    [after] = json.loads(site.run("qkms token list --json"))
    assert after["expire_time"] > before["expire_time"]
    site.control("erase", 5)


def test_a_node_starts_by_itself_once_its_seal_key_has_come(site):
    host = re.findall(r"ansible_host=10.0.0.(\d)", site.run("cat example/inventory.ini"))[0]
    key = f"/etc/qkms/node-{host}/seal.key"
    site.run(f"sudo mv {key} /etc/qkms/late; sync", on=host)
    site.control("cut", host)
    site.control("boot", host)
    site.wait_until(f"sudo journalctl --boot --unit qkms-node@node-{host}", "status=2/", on=host)
    site.run(f"sudo mv /etc/qkms/late {key}", on=host)
    site.wait_until("qkms status", "can take 1 node failure")


def test_two_voters_are_restarted_only_if_the_outage_is_accepted(site):
    site.run("qkms cluster remove node-4 --yes")
    site.write_inventory((NODE_3, ""))
    assert "qkms_accept_outage" in site.refuse("upgrade", RESTART)
    site.run("mv monitor away")
    assert "--json" in site.refuse("upgrade", RESTART, "-e qkms_accept_outage=true")
    site.run("mv away monitor")
    output = site.play("upgrade", RESTART, "-e qkms_accept_outage=true")
    assert list_changed(output) == ["node-1", "node-2"]


def test_a_witness_is_installed_without_an_index_after_two_failures_and_restarted(site):
    site.control("boot", 6)
    site.run("sudo sed -i /find-links/d /etc/pip.conf", on=6)
    site.run("cp -r /srv/releases/index dist/wheels")
    add = "qkms cluster add tie-1 --witness --raft-address 10.0.0.6:9101 --rpc-address 10.0.0.6:9201"
    join(site, site.run(add))
    site.write_inventory((NODE_3, "tie-1 ansible_host=10.0.0.6"))
    running = site.start_playbook("install")
    kill_during_pip(site, 6, "cryptography-*/METADATA")
    finish(running, fails=True)
    assert "cannot use a TPM" in read_failures(site.play("install", "-e qkms_tpm=true", fails=True))
    assert list_changed(site.play("install")) == ["tie-1"]
    site.run(f"test -s {PACKAGES}/cryptography-*/INSTALLER", on=6)
    site.run("qkms cluster promote tie-1")
    assert "tie-1 reports qkms" in site.play("upgrade", RESTART, "--limit=tie-1", newest=True)
