"""The package of the HTTP routes keeps its released name."""

from importlib import import_module

from qkms_node import frontends


def test_integrations_is_an_alias_of_frontends():
    assert import_module("qkms_node.integrations") is frontends
