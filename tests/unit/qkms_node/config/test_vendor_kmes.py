"""A node's configuration for a KME with its own certificates: defaults and errors."""

from pathlib import Path

import pytest

from basics.sample_files import NODE_TOML
from qkms_node.assembly.links import link_source
from qkms_node.config.fields import ConfigError
from qkms_node.config.node import load
from qkms_qkd.links.factory import LinkSource

SINGLE = 'kme_id = "kme-1"\nkme_url = "https://127.0.0.1:9301"\n'
PAIR = 'certificate = "sae.pem"\nprivate_key = "sae.key"\n'
PINNED = f"sha256:{'AB:' * 31}AB"


def sources(folder: Path, kmes: str) -> list[LinkSource]:
    for name in ("ca.pem", "node.pem", "node.key", "kme-ca.pem", "sae.pem", "sae.key"):
        (folder / name).touch()
    assert SINGLE in NODE_TOML
    path = folder / "node.toml"
    path.write_text(NODE_TOML.replace(SINGLE, kmes))
    config = load(path)
    assert config.qkd is not None
    return [link_source(config.tls, config.qkd, kme) for kme in config.qkd.sources]


@pytest.mark.parametrize(
    ("fields", "files", "identity"),
    [
        ("", ("ca.pem", "node.pem", "node.key"), "spiffe://qkms.dev/kme/kme-1"),
        ('ca = "kme-ca.pem"\n', ("kme-ca.pem", "node.pem", "node.key"), None),
        (PAIR, ("ca.pem", "sae.pem", "sae.key"), "spiffe://qkms.dev/kme/kme-1"),
        (
            'ca = "kme-ca.pem"\nkme_identity = "cn:KMS A"\n' + PAIR,
            ("kme-ca.pem", "sae.pem", "sae.key"),
            "cn:KMS A",
        ),
        (f'kme_identity = "{PINNED}"\n', ("ca.pem", "node.pem", "node.key"), PINNED),
    ],
)
def test_missing_files_default_to_the_nodes_own(
    tmp_path: Path, fields: str, files: tuple[str, ...], identity: str | None
) -> None:
    [single] = sources(tmp_path, SINGLE + fields)
    assert (single.tls.ca.name, single.tls.certificate.name, single.tls.private_key.name) == files
    assert (single.kme_identity, single.old_ciphers) == (identity, False)
    [several] = sources(tmp_path, "[[qkd.kmes]]\n" + SINGLE + fields)
    assert several == single


def test_each_of_several_kmes_has_its_own_settings(tmp_path: Path) -> None:
    second = '[[qkd.kmes]]\nkme_id = "b"\nkme_url = "https://127.0.0.1:1"\nca = "kme-ca.pem"\nold_ciphers = true\n'
    one, other = sources(tmp_path, "[[qkd.kmes]]\n" + SINGLE + second + 'peer_ids = { node-2 = "KP_B" }\n')
    assert (one.peer_ids, other.peer_ids) == ({}, {"node-2": "KP_B"})
    assert (one.tls.ca.name, one.old_ciphers) == ("ca.pem", False)
    assert (other.tls.ca.name, other.old_ciphers, other.kme_identity) == ("kme-ca.pem", True, None)


@pytest.mark.parametrize(
    ("kmes", "complaint"),
    [
        (SINGLE + 'ca = "gone.pem"\n', r"qkd\.ca: file .*gone\.pem does not exist"),
        (
            SINGLE + 'certificate = "sae.pem"\n',
            r"qkd\.certificate: certificate and private_key must be set together",
        ),
        (
            SINGLE + 'private_key = "sae.key"\n',
            r"qkd\.certificate: certificate and private_key must be set together",
        ),
        (SINGLE + 'kme_identity = "KMS A"\n', r"qkd\.kme_identity: 'KMS A': must be dns:NAME"),
        (SINGLE + 'kme_identity = "ip:kms"\n', r"qkd\.kme_identity: 'ip:kms': 'kms' does not appear"),
        (SINGLE.replace("https", "http"), r"qkd\.kme_url: .* must start with https://.* TLS proxy"),
        (f'ca = "kme-ca.pem"\n[[qkd.kmes]]\n{SINGLE}', r"qkd\.ca: cannot be combined with"),
        (f"old_ciphers = true\n[[qkd.kmes]]\n{SINGLE}", r"qkd\.old_ciphers: cannot be combined with"),
        (SINGLE + 'peer_ids = { node-2 = "" }\n', r"qkd\.peer_ids.*length >= 1"),
        (f'[[qkd.kmes]]\n{SINGLE}ca = "gone.pem"\n', r"qkd\.kmes\[0\]\.ca: file .*gone\.pem does not exist"),
        (
            'kme_id = "kme-1"\nprotocol = "files"\nfolder = "keys"\nca = "kme-ca.pem"\n',
            r"qkd\.ca: is not used with protocol files",
        ),
    ],
)
def test_errors_name_the_field(tmp_path: Path, kmes: str, complaint: str) -> None:
    with pytest.raises(ConfigError, match=complaint):
        sources(tmp_path, kmes)


def test_kmes_of_another_ca_take_turns_by_default(tmp_path: Path) -> None:
    for fields, turns in (
        ("", None),
        ('ca = "kme-ca.pem"\n', True),
        ('ca = "kme-ca.pem"\ntake_turns = false\n', False),
        ("take_turns = true\n", True),
    ):
        assert [source.take_turns for source in sources(tmp_path, SINGLE + fields)] == [turns]
