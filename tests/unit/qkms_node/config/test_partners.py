"""A partner's link cannot be configured so that it reaches the cluster's own QKD keys, and needs a permission."""

import pytest

from basics.sample_files import NODE_TOML
from qkms.access_patterns import check_key, find_problems
from qkms_node.access.guard import Guard
from qkms_node.config.fields import ConfigError
from qkms_node.config.inheritance import list_duties, select_inherited
from qkms_node.config.node import load
from qkms_node.config.sections import Rule
from qkms_node.errors import QkmsError

SECTION = """
[[partners]]
id = "bank"
sae_id = "SAE-B"
local_sae_id = "SAE-A"
kme_id = "kme-a"
kme_url = "https://127.0.0.1:9302"
certificate = "sae.pem"
private_key = "sae.key"
"""


def load_with(folder, section):
    for name in ("ca.pem", "node.pem", "node.key", "sae.pem", "sae.key"):
        (folder / name).write_text(name)
    (folder / "copy.pem").write_text("node.pem")
    (folder / "node.toml").write_text(NODE_TOML + section)
    return load(folder / "node.toml")


@pytest.mark.parametrize(
    ("section", "problem"),
    [
        (SECTION.replace("SAE-B", "NODE-1"), r"\[0\]: NODE-1 is the SAE id of a member"),
        (SECTION.replace("SAE-A", "node-1"), r"\[0\]: node-1 is the SAE id of a member"),
        (SECTION + 'peer_ids = { SAE-B = "node-1" }', r"\[0\]: node-1 is the SAE id of a member"),
        (SECTION.replace("sae.pem", "copy.pem"), r"\[0\].certificate: must differ"),
        (SECTION.partition("certificate")[0], r"\[0\].certificate: is required"),
        (SECTION.replace("https", "http"), r"\[0\].kme_url: .* must start with https"),
        (SECTION * 2, r"\[1\].id: bank is used twice"),
    ],
)
def test_unsafe_sections_are_refused(tmp_path, section, problem):
    with pytest.raises(ConfigError, match=f"partners{problem}"):
        load_with(tmp_path, section)


def test_only_a_node_with_partners_reports_them_for_its_successor(tmp_path):
    assert "partners" not in select_inherited(load_with(tmp_path, ""))
    settings = select_inherited(load_with(tmp_path, SECTION))
    assert "partners" in list_duties(settings)
    assert [(each["id"], each["certificate"]) for each in settings["partners"]] == [("bank", "sae.pem")]


def test_rules_name_partners():
    guard = Guard([Rule(principals=("ann",), actions=("partners.use",), keys=("partners/bank-*",))])
    guard.require("ann", "partners.use", "partners/bank-b")
    with pytest.raises(QkmsError, match=r"may not partners\.use on partners/other"):
        guard.require("ann", "partners.use", "partners/other")
    assert not list(find_problems(["keys.import", "partners.use"], ["shared", "partners/bank-b"]))
    assert list(find_problems(["partners.use"], ["shared"]))
    assert "write partners/ID" in check_key("partners/Bank")
