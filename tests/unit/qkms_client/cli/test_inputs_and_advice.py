"""Inputs that are too large or were mangled, advice that follows the cause, and rates for people."""

import io
import textwrap

import pytest
from click.testing import CliRunner

from qkms.crypto.recovery import SHARED_BYTES, make_shares, read_share, share_text
from qkms.fs.bounded import InputTooLarge, read_bounded
from qkms_client import errors as e
from qkms_client.cli.files import secrets
from qkms_client.cli.main import main
from qkms_client.cli.printing import failure
from qkms_client.codec.issuers import encode_settings
from qkms_client.descriptions.links import format_rate

TEXTS = [share_text(each) for each in make_shares(bytes(32), bytes(8), 2, 2, bytes(range(SHARED_BYTES)))[1]]


def test_reading_stops_just_past_the_limit():
    assert read_bounded(io.BytesIO(bytes(10)), 10) == bytes(10)
    with pytest.raises(InputTooLarge):
        read_bounded(source := io.BytesIO(bytes(100)), 10)
    assert source.tell() == 11


@pytest.mark.parametrize(
    ("command", "status", "told"),
    [
        ("encrypt k --in /dev/zero", failure.REFUSED, "use qkms encrypt-file"),
        ("decrypt k --base64 --in /dev/zero", failure.REFUSED, "use qkms decrypt-file"),
        ("mac k --in /dev/zero", failure.REFUSED, "limit of 65536 bytes"),
        ("cert list /dev/zero", failure.USAGE, "has more than"),
        ("status --profile /dev/zero", failure.USAGE, "has more than"),
        ("status --profile missing.toml", failure.USAGE, "name your profile with --profile"),
    ],
)
def test_endless_or_missing_input_is_refused_with_its_own_advice(command, status, told):
    done = CliRunner().invoke(main, command.split())
    assert (done.exit_code, told in done.stderr) == (status, True), done.output
    assert "generate_data_key" not in done.stderr


@pytest.mark.parametrize(
    ("kind", "problem", "remedy"),
    [
        (e.RecoveryFailed, "the cluster has no recovery key:", "make one (qkms recovery init)"),
        (e.MemberNotReady, "node-3 is a witness, which does not lead;", "name another voter"),
        (e.VersionDisabled, "it is DEACTIVATED: it only decrypts;", "rotate the key, or use another"),
    ],
)
def test_the_remedy_of_a_message_replaces_the_advice_of_its_code(kind, problem, remedy):
    error = kind(f"{problem} {remedy}")
    assert error.advice == remedy
    assert failure.explanation(error) == f"qkms: {error}"


def test_a_message_without_a_remedy_gets_the_advice_of_its_code():
    error = e.AlgorithmUnsuitable("it cannot sign; it supports: encrypt, decrypt")
    assert failure.explanation(error).endswith(f"what to do: {e.AlgorithmUnsuitable.advice}")


@pytest.mark.parametrize("joint", ["\n", "\r\n\r\n", "\n> ", "=\n"])
@pytest.mark.parametrize("at_hyphens", [True, False])
def test_shares_survive_a_mail_program(joint, at_hyphens):
    wrapped = [joint.join(textwrap.wrap(each, 72, break_on_hyphens=at_hyphens)) for each in TEXTS[:2]]
    mail = "\n".join(["Hello", *wrapped, "Regards", "Alice"])
    assert secrets.shares_of(mail.encode()) == list(TEXTS[:2])


@pytest.mark.parametrize(
    "form", ["Share 2: {}", "- {}", '"{}"', "`{}`", "“{}”", "{} for Alice", "| Bob | {} | safe |", "SHARE={};"]
)
def test_a_share_is_found_anywhere_in_a_line(form, capsys):
    text = "\n".join(["Each share begins with qkmsr1- and is secret.", *map(form.format, TEXTS[:2])])
    assert secrets.shares_of(text.encode()) == list(TEXTS[:2])
    assert capsys.readouterr().err == ""


def test_shares_are_found_in_one_line_and_with_other_dashes():
    assert secrets.shares_of(str(list(TEXTS)).encode()) == list(TEXTS)
    for dash in (" ", "\N{EN DASH}"):
        [found] = secrets.shares_of(TEXTS[0].upper().replace("-", dash).encode())
        assert read_share(found).data == read_share(TEXTS[0]).data


@pytest.mark.parametrize("start", ["", "qkmsrl-", "kmsr1-"])
def test_a_line_that_only_looks_like_a_share_is_named(start, capsys):
    text = f"{TEXTS[0]}\n{start}{TEXTS[1].removeprefix('qkmsr1-')}"
    assert secrets.shares_of(text.encode(), "shares.txt") == [TEXTS[0]]
    warning = capsys.readouterr().err
    assert "line 2 of shares.txt" in warning
    assert TEXTS[1][-20:] not in warning


def test_a_wrapped_share_can_be_pasted_at_the_prompt(monkeypatch):
    typed = iter([TEXTS[0][:72], TEXTS[0][72:], f"Share 2: {TEXTS[1]}", ""])
    monkeypatch.setattr("sys.stdin.isatty", lambda: True)
    monkeypatch.setattr("click.prompt", lambda *_, **__: next(typed))
    assert [read_share(each).x for each in secrets.read_shares(())] == [1, 2]


def test_the_order_of_claims_does_not_change_the_request():
    first = encode_settings({"sub": ["a", "b", "c"], "ref": "main"}, jwks=None, ca=None)
    assert encode_settings({"ref": "main", "sub": {"c", "b", "a"}}, jwks=None, ca=None) == first


def test_rates_have_three_digits_and_a_unit():
    shown = [format_rate(each) for each in (None, 0.0, 17.44, 999.7, 71_130.0, 2.5e6)]
    assert shown == [None, "0 bit/s", "17.4 bit/s", "1 kbit/s", "71.1 kbit/s", "2.5 Mbit/s"]
