"""No program drops an empty or a repeated value in silence, and neither does the SDK."""

import copy
from dataclasses import replace

import click
import pytest

from qkms.cli import lost_values
from qkms.v1 import certificate_pb2
from qkms_client import CertificateSelector, errors
from qkms_client.codec.mapping import record
from qkms_client.flows.access.certificates import encode_selector
from runbooks.documented_commands import GROUPS


def check(line):
    """Returns the refusal of a command line, or an empty text. It runs no command."""
    name, *words = ("" if word == "''" else word for word in line.split())
    try:
        GROUPS[name].resolve_command(click.Context(GROUPS[name], info_name=name), words)
    except click.UsageError as error:
        return error.message
    return ""


def walk(group, path):
    for name, command in getattr(group, "commands", {}).items():
        for param in command.params:
            if isinstance(param, click.Option) and not param.is_flag:
                yield f"{path} {name} {param.opts[-1]}", param
        yield from walk(command, f"{path} {name}")


OPTIONS = [each for name, program in GROUPS.items() for each in walk(program, name)]


def is_listed(line, table):
    return any(line.endswith(f" {entry}") for entry in table)


def test_every_option_refuses_an_empty_value_unless_it_is_listed():
    for line, param in OPTIONS:
        refusal = check(line + " ''" * param.nargs)
        assert ("is empty" in refusal) is not is_listed(line, lost_values._MAY_BE_EMPTY), line


def test_every_name_that_is_given_twice_is_kept_or_refused():
    for line, param in OPTIONS:
        first = f"{line}{' 1' * param.nargs} {param.opts[-1]}"
        assert check(first + " 1" * param.nargs) == "", line
        refusal = check(first + " 2" * param.nargs)
        if param.multiple:
            assert refusal == "", line
        elif param.type.name in ("text", "file", "path") and not is_listed(line, lost_values._SETTINGS):
            assert "takes one value" in refusal, line


def test_every_listed_option_exists():
    listed = {*lost_values._SETTINGS, *lost_values._SELECTORS, *lost_values._MAY_BE_EMPTY} - {"file command"}
    assert [entry for entry in listed if not any(is_listed(line, [entry]) for line, _ in OPTIONS)] == []


@pytest.mark.parametrize(
    ("line", "refusal"),
    [
        ("qkms cert revoke --serial '' --issuer ca.pem", "--serial is empty"),
        ("qkms cert --json revoke --serial= --issuer ca.pem", "--serial is empty"),
        ("qkms cert revoke '' --principal a", "FILE is empty"),
        ("qkms cert revoke --principal a --principal=b", "--principal takes one value"),
        ("qkms rewrap-file key ''", "is empty"),
        ("qkms cluster transfer ''", "is empty"),
        ("qkms verify key --version 1 --version 2", "--version takes one value"),
        ("qkms links --node a alarms --node b", "--node takes one value"),
        ("qkms-node recover-admin --princ a --principal b", "--principal takes one value"),
    ],
)
def test_a_value_that_would_be_lost_is_refused(line, refusal):
    assert refusal in check(line)


@pytest.mark.parametrize(
    "line",
    [
        "qkms keys --timeout 1 list --timeout 2 --timeout 3 --profile a --profile b",
        "qkms issuer update ci --jwks '' --jwks-url '' --ca '' --description ''",
        "qkms encrypt key --aad ''",
        "qkms keys list --prefix '' --algorithm ''",
        "qkms audit query calls --principal '' --resource ''",
        "qkms-agent file key -- reload '' --tunnel a --tunnel b",
    ],
)
def test_settings_and_meaningful_empty_values_pass(line):
    assert check(line) == ""


@pytest.mark.parametrize("field", ["serial", "principal", "issuer"])
@pytest.mark.parametrize("unset", ["", None])
def test_the_sdk_refuses_an_empty_field_of_a_revocation(field, unset):
    whole = CertificateSelector(serial="0x10", principal="a", issuer="0" * 64)
    with pytest.raises(errors.InvalidField, match=f"selector.{field}: is empty"):
        encode_selector(replace(whole, **{field: unset}))


def test_a_selector_from_a_node_can_be_sent_again():
    message = certificate_pb2.CertificateSelector(issuer="0" * 64)
    assert encode_selector(copy.deepcopy(record(CertificateSelector, message))) == message
