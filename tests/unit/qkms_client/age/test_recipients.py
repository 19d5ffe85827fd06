"""Files with several recipients, and the label of the plugin."""

import io
import os
import re
import shutil
import subprocess
import sys
from datetime import timedelta
from itertools import pairwise
from pathlib import Path

import pytest

from basics.unique_keys import create_key
from other_servers.other_programs import QUIET, program
from qkms_client import errors as e
from qkms_client.age import recipients
from qkms_client.age.recipients import Attempts, Recipient, build_stanza
from qkms_client.age.stanzas import Stanza
from qkms_client.cli import age_plugin as plugin
from qkms_client.testing import MemoryServer
from qkms_client.types import Algorithm
from qkms_client.types.access import RateLimit, Rule
from runbooks.walkthrough import read_blocks
from sdk_rigs.age_files import FILE_KEY, build_file, opened, sealed, wrap

pytestmark = [pytest.mark.node, pytest.mark.slow]

needs_age = pytest.mark.skipif(shutil.which("age") is None, reason="needs age: make test-tools")


@pytest.fixture(scope="module")
def useless(kms, abroad):
    """Stanzas that the cluster refuses, by the error's code."""
    disabled, destroyed = create_key(kms), create_key(kms)
    abroad.create_key("backups")
    found = {
        "PERMISSION_DENIED": wrap(kms, create_key(kms, prefix="denied")),
        "KEY_NOT_FOUND": wrap(abroad, create_key(abroad)),
        "VERSION_DISABLED": wrap(kms, disabled),
        "VERSION_DESTROYED": wrap(kms, destroyed),
        "CIPHERTEXT_REJECTED": wrap(abroad, "backups"),
        "CIPHERTEXT_MALFORMED": build_stanza("backups", b"short"),
    }
    kms.disable_version(disabled, 1)
    kms.rotate_key(destroyed)
    kms.destroy_version(destroyed, 1, grace=timedelta(0))
    return found


async def test_any_key_opens_the_file(server, kms, useless):
    content = build_file(Stanza(("other", "plugin")), *useless.values(), wrap(kms, "backups"))
    assert opened(kms, content) == b"plain"
    async with server.async_client("backups") as client:
        await client.open_file(io.BytesIO(content), target := io.BytesIO())
    assert target.getvalue() == b"plain"


def test_the_error_lists_every_key(kms, useless):
    with pytest.raises(e.PermissionDenied) as raised:
        opened(kms, build_file(*useless.values()))
    for code, stanza in useless.items():
        assert f"({code}: " in str(raised.value)
        assert f"{stanza.args[1]} version " in str(raised.value)


def test_only_the_first_64_keys_are_tried(kms, useless):
    missing = useless["KEY_NOT_FOUND"]
    good = wrap(kms, "backups")
    assert opened(kms, build_file(*[missing] * 63, good)) == b"plain"
    with pytest.raises(e.KeyNotFound, match="1 more were not tried"):
        opened(kms, build_file(*[missing] * 64, good))


def test_a_rate_limited_key_leaves_time_for_others_and_is_retryable(server):
    rules = [
        Rule(("keys.create", "crypto.encrypt"), keys=("*",)),
        Rule(("crypto.decrypt",), ("free",)),
        Rule(("crypto.decrypt",), ("limited",), rate_limit=RateLimit(1, 1)),
    ]
    with MemoryServer(rules) as limiting, limiting.client("backups") as kms:
        for name in ("limited", "free", "denied"):
            kms.create_key(name)
        opened(kms, sealed(kms, b"", "limited"))
        assert opened(kms, sealed(kms, b"plain", ["limited", "free"]), timeout=4) == b"plain"
        with pytest.raises(e.Retryable, match=r"PERMISSION_DENIED.*keys/limited"):
            opened(kms, sealed(kms, b"plain", ["denied", "limited"]), timeout=2)


def test_attempts_share_one_deadline(monkeypatch):
    now = 0.0
    turns = []
    monkeypatch.setattr(recipients, "monotonic", lambda: now)
    attempts = Attempts([Recipient(index, key, b"") for index, key in enumerate(("slow", "denied"))], 10)
    for each, seconds in attempts:
        turns.append((each.key, seconds))
        now += seconds if each.key == "slow" else 1
        attempts.record(each, e.DeadlineExceeded("") if each.key == "slow" else e.PermissionDenied(""))
    assert turns == [("slow", 5), ("denied", 5), ("slow", 4)]


@needs_age
def test_age_opens_a_file_with_any_key(kms, useless, age):
    assert age("-d", "-j", "qkms", data=build_file(*useless.values(), wrap(kms, "backups"))).stdout == b"plain"
    refused = age("-d", "-j", "qkms", data=build_file(*useless.values()))
    assert refused.returncode != 0
    assert [code for code in useless if code.encode() not in refused.stderr] == []


@needs_age
def test_plugin_without_a_profile_leaves_other_files_to_age(age, identity):
    content = age("-r", identity[1], data=b"plain").stdout
    assert age("-d", "-j", "qkms", "-i", identity[0], data=content, QKMS_PROFILE="/absent").stdout == b"plain"


def converse(kms, *commands):
    """The first lines of what the plugin sends in recipient-v1, and the body of the last."""
    said = [*commands, Stanza(("wrap-file-key",), FILE_KEY), Stanza(("done",)), *[Stanza(("ok",))] * 9]
    target = io.BytesIO()
    plugin.wrap(lambda: kms, plugin.Connection(io.BytesIO(b"".join(each.encoded() for each in said)), target))
    replies = io.BytesIO(target.getvalue() + Stanza(("done",)).encoded())
    sent = list(plugin.Connection(replies, io.BytesIO()).read_phase())
    return [" ".join(each.args[:2]) for each in sent], sent[-1].body


def add(key, post_quantum):
    return Stanza(("add-recipient", plugin.recipient(key, post_quantum=post_quantum)))


LABELS = Stanza(("extension-labels",))


def test_the_label_is_sent_only_if_the_recipient_asks_and_age_knows_labels(kms):
    assert converse(kms, add("backups", True), LABELS)[0] == ["labels postquantum", "recipient-stanza 0"]
    assert converse(kms, add("backups", False), LABELS)[0] == ["recipient-stanza 0"]
    assert converse(kms, add("backups", True))[0] == ["recipient-stanza 0"]
    assert converse(kms, add("backups", True), add("backups", False), LABELS)[0] == ["error recipient"]


def test_rsa_and_imported_keys_get_no_label(kms):
    rsa = create_key(kms, algorithm=Algorithm.RSA_2048)
    assert converse(kms, add(rsa, True), LABELS)[0] == ["error recipient"]
    imported = create_key(kms, max_staleness=timedelta(0))
    version = kms.import_version(imported, os.urandom(32))
    kms.activate_version(kms.validate_version(version))
    sent, reason = converse(kms, add(imported, True), LABELS)
    assert sent == ["error recipient"]
    assert b"grade IMPORTED" in reason
    assert converse(kms, add(imported, False), LABELS)[0] == ["recipient-stanza 0"]


def test_plugin_sends_no_stanza_unless_it_wraps_to_all(kms):
    assert converse(kms, add("backups", False), add("absent", False))[0] == ["error recipient"]
    assert converse(kms, add("backups", False), Stanza(("add-identity", "X")))[0] == ["error identity"]


@pytest.mark.parametrize(
    ("arguments", "code", "printed"),
    [
        ("backups", 0, "age1qkms1ddjhjue0vfskx6m4wpes04n7aq\n"),
        ("--post-quantum backups", 0, plugin.recipient("backups", post_quantum=True) + "\n"),
        ("--post-quantum", 2, ""),
        ("--age-plugin=recipient-v2", 2, ""),
    ],
)
def test_plugin_prints_recipients(arguments, code, printed, monkeypatch, capsys):
    monkeypatch.setattr(sys, "argv", ["age-plugin-qkms", *arguments.split()])
    assert (plugin.main(), capsys.readouterr().out) == (code, printed)


@needs_age
def test_files_move_in_to_another_key_and_away(kms, key, identity, profile, tmp_path):
    path = f"{Path(sys.executable).parent}:{Path(program('sops')).parent}:{os.defpath}"
    variables = {"PATH": path, "HOME": tmp_path, "QKMS_PROFILE": profile, "SOPS_DISABLE_VERSION_CHECK": "1"}
    variables |= {"RECIPIENT": identity[1], "SOPS_AGE_KEY_FILE": identity[0]}

    def run(script):
        return subprocess.check_output(["bash", "-c", script], cwd=tmp_path, env=QUIET | variables, text=True)

    (away,) = read_blocks("develop/files.md", "Change the key, or migrate away")
    decrypt, encrypt = "qkms decrypt-file -", 'age -r "$RECIPIENT" -o new.age'
    other = create_key(kms)
    run('echo plain | age -r "$RECIPIENT" -o dump.sql.age')
    run(
        away.replace(decrypt, f"age -d -i {identity[0]}").replace(
            encrypt, f"qkms encrypt-file {key} - --out new.age"
        )
    )
    run(away.replace(encrypt, f"qkms encrypt-file {other} - --out new.age"))
    assert re.findall(r"keys/\S+", run("qkms inspect-file .")) == [f"keys/{other}"]
    kms.disable_key(other)
    with pytest.raises(subprocess.CalledProcessError):
        run(away)
    kms.enable_key(other)
    run(away)
    assert run(f"age -d -i {identity[0]} dump.sql.age") == "plain\n"

    run('echo "password: secret" > secrets.yaml; sops encrypt -i --age "$RECIPIENT" secrets.yaml')
    with_plugin = 'SOPS_AGE_KEY="$(age-plugin-qkms --identity)"'
    for old, new in pairwise([identity[1], plugin.recipient(key), plugin.recipient(other), identity[1]]):
        run(f"{with_plugin} sops rotate -i --add-age {new} --rm-age {old} secrets.yaml && ! grep -rl {old} .")
    assert run("sops decrypt secrets.yaml") == "password: secret\n"


def test_sops_decrypts_with_the_printed_identity(kms, key, profile, tmp_path):
    path = f"{Path(sys.executable).parent}:{Path(program('sops')).parent}:{os.defpath}"
    variables = {"PATH": path, "HOME": tmp_path, "QKMS_PROFILE": profile, "SOPS_DISABLE_VERSION_CHECK": "1"}

    def run(line):
        return subprocess.check_output(["sh", "-c", line], cwd=tmp_path, env=QUIET | variables, text=True)

    (tmp_path / "secrets.yaml").write_text("password: secret\n")
    encrypt, decrypt = read_blocks("develop/files.md", "With sops")[0].splitlines()
    run(encrypt.replace("backups", key))
    kms.rotate_key(key)
    run(decrypt.replace("sops decrypt", "sops rotate -i"))
    kms.disable_version(key, 1)
    assert run(decrypt) == "password: secret\n"
