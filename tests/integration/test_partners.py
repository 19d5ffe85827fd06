"""Two clusters with their own CAs, joined only by two KMEs, follow docs/qkd/partners.md."""

import re
import runpy
import shutil
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from datetime import timedelta
from pathlib import Path

import pytest

from qkms_client import Client
from qkms_client.cli.printing.failure import REFUSED
from qkms_client.errors import ActivationTooEarly
from qkms_dev.cluster.waits import NotYet, wait_for
from runbooks.documented_commands import ROOT
from runbooks.walkthrough import Shell, read_blocks

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.slow,
    pytest.mark.skipif(
        not shutil.which("openssl"), reason="openssl is missing; install it with `make test-tools`"
    ),
]

PAGE = "qkd/partners.md"
NETWORK = """
data_dir = "data/{site}"
tls = { ca = "kme-ca.pem", certificate = "{site}.pem", private_key = "{site}.key" }
keys = { extensions = "status" }
sites = [
  { id = "kme-a", listen = "10.0.0.1:9301", link_listen = "10.0.0.1:9401", saes = ["SAE-A"] },
  { id = "kme-b", listen = "10.0.0.2:9301", link_listen = "10.0.0.2:9401", saes = ["SAE-B"] },
]
links = [{ sites = ["kme-a", "kme-b"], length_km = 25, pulse_rate_hz = 1e8, model = "given", secret_bps = 5e3, qber = 0.02 }]
"""  # noqa: E501


def mirror(text):
    """The same for the other bank."""
    swaps = {"bank-a": "bank-b", "SAE-A": "SAE-B", "kme-a": "kme-b", "a-to-b": "b-to-a", "10.0.0.1": "10.0.0.2"}
    swaps |= {new: old for old, new in swaps.items()}
    return re.sub("|".join(map(re.escape, swaps)), lambda found: swaps[found[0]], text)


class Banks:
    def __init__(self, shell):
        self.shell = shell

    def run(self, bank, block, status=0):
        """Types a block in a bank's terminal. Files are in one folder, as if they had been sent."""
        self.shell.run(f"export QKMS_PROFILE={self.shell.folder}/{bank}/operator/profile.toml")
        return self.shell.run(block, status=status)

    def connect(self, bank):
        return Client.from_profile(self.shell.folder / bank / "operator/profile.toml")


@pytest.fixture
def banks(tmp_path):
    with closing(Shell(tmp_path, Path(sys.executable).parent)) as shell:
        (tmp_path / "vendor").mkdir()
        request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc"
        shell.run(
            f"{request} -subj /CN=Vendor -addext keyUsage=keyCertSign -keyout ca.key -out kme-ca.pem", "vendor"
        )
        request += " -CA ../vendor/kme-ca.pem -CAkey ../vendor/ca.key -addext basicConstraints=CA:FALSE"
        section, _ = read_blocks(PAGE, "Name the partner")
        for side, host, adapt in (("a", "10.0.0.1", str), ("b", "10.0.0.2", mirror)):
            names = f"-addext subjectAltName=IP:{host},URI:spiffe://vendor/kme/kme-{side}"
            shell.run(
                f"{request} -subj /CN=kme-{side} {names} -keyout kme-{side}.key -out kme-{side}.pem", "vendor"
            )
            shell.run(f"qkms-node init --cluster bank-{side} --node node-1={host}")
            home = f"bank-{side}/node-1"
            shell.run(
                f"{request} -subj /CN=SAE-{side.upper()} -keyout ../{home}/sae.key -out ../{home}/sae.pem",
                "vendor",
            )
            shell.run(f"cp vendor/kme-ca.pem {home}")
            with (tmp_path / home / "node.toml").open("a") as file:
                file.write(f"\n{shell.localize(adapt(section))}take_turns = false\n")  # saves seconds
            shell.run("qkms-node serve --config node.toml", home)
        (tmp_path / "vendor/network.toml").write_text(shell.localize(NETWORK))
        shell.run("qkms-kme serve --network network.toml", "vendor")
        yield Banks(shell)


def activate(client, key, version):
    def attempt():
        try:
            client.activate_version(key, version)
        except ActivationTooEarly as error:
            raise NotYet(str(error)) from None

    client.validate_version(key, version)
    wait_for("the activation", attempt, 30)


class Interrupted(Exception):
    pass


class Interrupting:
    """A client whose program dies once after each kind of call. `traffic` runs after every call."""

    def __init__(self, client, traffic):
        self._client = client
        self._traffic = traffic
        self.survived = set()

    def __getattr__(self, name):
        def call(*arguments, **options):
            result = getattr(self._client, name)(*arguments, **options)
            self._traffic()
            if name not in self.survived:
                self.survived.add(name)
                raise Interrupted
            return result

        return call


def rotate_from_cron(banks, a, b, traffic):
    """Rotates to version 3 with interruptions, and to 4 with the page's commands."""
    folder = banks.shell.folder / "exchange"
    folder.mkdir()
    script = runpy.run_path(str(ROOT / "examples/rotate_with_partner.py"))
    sender = Interrupting(a, traffic)
    receiver = Interrupting(b, traffic)

    def require_primary(version):
        traffic()
        if a.get_key("a-to-b").primary_version != version:
            raise NotYet(f"version {version} is not the primary one")

    def run_interrupted():
        with suppress(Interrupted):
            script["receive"](receiver, "a-to-b", "bank-a", folder)
        with suppress(Interrupted):
            script["send"](sender, "a-to-b", "bank-b", folder, timedelta())
        require_primary(3)

    wait_for("the interrupted rotation", run_interrupted, 30)
    assert "activate_version" in sender.survived & receiver.survived
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda _: script["send"](a, "a-to-b", "bank-b", folder, timedelta()), range(2)))
    send, receive = read_blocks(PAGE, "Rotate")

    def run_as_typed():
        banks.run("bank-b", receive)
        banks.run("bank-a", send)
        require_primary(4)

    wait_for("the rotation", run_as_typed, 30)
    assert banks.run("bank-a", send) == banks.run("bank-b", receive) == ""
    assert len(a.list_versions("a-to-b")) == 4

    a.abort_version(a.stage_partner_version("a-to-b", "bank-b").version)
    script["send"](a, "a-to-b", "bank-b", folder, timedelta())
    for bank, mistake, complaint in (
        ("bank-a", receive.replace("bank-a", "bank-b"), "this side runs send"),
        ("bank-b", send.replace("bank-b", "bank-a"), "this side runs receive"),
        ("bank-b", receive.replace("a-to-b", "a-to-c"), "KEY_NOT_FOUND"),
        ("bank-a", send.replace("bank-b", "bank-c"), "not with bank-c"),
    ):
        assert complaint in banks.run(bank, mistake, status=1)
    assert a.get_key("a-to-b").primary_version == 4
    assert "skipped the versions 5 to 5" in banks.run("bank-b", receive)
    activate(b, "a-to-b", 6)
    b.disable_version("a-to-b", 6)
    (folder / "a-to-b.receipt").unlink()
    with pytest.raises(SystemExit, match="is SUSPENDED"):
        script["receive"](b, "a-to-b", "bank-a", folder)
    assert not (folder / "a-to-b.receipt").exists()


def test_two_banks_follow_the_page(banks):
    _, links = read_blocks(PAGE, "Name the partner")
    for bank, partner in (("bank-a", "bank-b"), ("bank-b", "bank-a")):
        banks.run(bank, "true")
        banks.shell.wait_until(links, rf"^node-1 +partners/{partner} +kme-. +UP +2.00% .* [1-9]\d+ +\d+%")
        banks.shell.wait_until("qkms status", rf"^partner {partner}: usable at node-1$")  # once it has a leader

    blocks = (
        block.replace("--no-version", "--no-version --max-staleness 1s")
        for block in read_blocks(PAGE, "Share a key")
    )
    draw, collect, confirm, finish, decrypt = blocks
    for sender, receiver, adapt in (("bank-a", "bank-b", str), ("bank-b", "bank-a", mirror)):
        banks.run(sender, adapt(draw))
        banks.run(receiver, adapt(collect))
        banks.run(receiver, adapt(confirm))
        banks.run(sender, adapt(finish))
        assert banks.run(receiver, adapt(decrypt)) == "pay 100"
        assert "nothing changed" in banks.run(receiver, adapt(collect).splitlines()[1])
    banks.shell.require_shown(PAGE, "Name the partner", "Share a key", "When staging fails")
    assert "is shared with the partner bank-b" in banks.run("bank-a", "qkms keys rotate a-to-b", status=REFUSED)

    with banks.connect("bank-a") as a, banks.connect("bank-b") as b:
        sent = []

        def exchange():
            sent.append(a.encrypt("a-to-b", b"pay"))
            assert all(b.decrypt("a-to-b", each.ciphertext).plaintext == b"pay" for each in sent)

        for step in (
            lambda: banks.run("bank-a", draw.splitlines()[1]),
            lambda: banks.run("bank-b", collect.splitlines()[1]),
            lambda: activate(b, "a-to-b", 2),
            lambda: activate(a, "a-to-b", 2),
        ):
            step()
            exchange()
        assert [each.version for each in sent] == [1, 1, 1, 2]
        rotate_from_cron(banks, a, b, exchange)
        assert sent[-1].version == 4
        [link] = a.list_links()
        assert a.list_link_samples("node-1", link.peer_node_id)

        # Now bank B has nothing but the library.
        banks.shell.stop("bank-b/node-1")
        program, ours, theirs = read_blocks(PAGE, "A partner without qkms")
        (banks.shell.folder / "bank-b/node-1/partner.py").write_text(banks.shell.localize(program))

        def at_partner(line):
            return banks.shell.run(line, "bank-b/node-1")

        def compare_macs(version):
            activate(a, "webhooks", version)
            assert banks.run("bank-a", ours).split() == ["version", str(version), *at_partner(theirs).split()]

        banks.run("bank-a", "qkms keys create webhooks --algorithm HMAC_SHA256 --no-version --max-staleness 1s")
        at_partner(f"python partner.py {a.stage_partner_version('webhooks', 'bank-b').ticket}")
        compare_macs(1)
        key_id = at_partner("python partner.py").strip()
        banks.run("bank-a", f"qkms keys stage webhooks --partner bank-b --ticket {key_id}")
        compare_macs(2)
