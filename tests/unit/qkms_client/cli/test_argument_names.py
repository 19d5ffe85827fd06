"""Errors name what the user typed, and not the fields of the API."""

import pytest

from one_node.operator_commands import qkms as qkms
from one_node.operator_commands import server as server
from qkms_client.cli.main import main
from qkms_client.cli.printing.argument_names import KEY_OPTIONS, reword

REFUSALS = {
    "keys create a": "KEY_EXISTS: keys/a exists already; choose another KEY_ID",
    "keys get a!": "INVALID_FIELD: KEY is 'a!'",
    "keys get key_id": "there is no key keys/key_id",
    "keys create b --rotation-period 0.1s --yes": "INVALID_FIELD: --rotation-period is 0.1 s",
    "keys update a --min-decrypt-version 9": ": --min-decrypt-version 9 is above 2",
    "policy create p --deny x --key a": "INVALID_FIELD: --deny: 'x' matches no action",
    "role create r --principal x --policy P!": "INVALID_FIELD: --policy is 'P!'",
    "derive a --version 1 --context a=b --base64": "`qkms keys update` sets --min-decrypt-version",
}


@pytest.mark.node
def test_the_refusals_of_a_node_name_arguments(qkms):
    for line in ("keys create a", "keys rotate a", "keys update a --min-decrypt-version 2"):
        qkms(*line.split())
    for line, text in REFUSALS.items():
        assert text in qkms(*line.split(), code=3).stderr


@pytest.mark.parametrize(
    "text",
    ["keys/max_keys", "limits.max_keys", "is 'a max_keys b'", "`x max_keys`", "a label", "set prefer_qkd"],
)
def test_values_settings_and_ordinary_words_stay(text):
    assert reword(text, {"max_keys": "--max-keys", "label": "--label", "prefer_qkd": "--prefer-qkd"}) == text


def test_the_options_of_keys_update_exist():
    assert set(KEY_OPTIONS) <= {param.opts[0] for param in main.commands["keys"].commands["update"].params}
