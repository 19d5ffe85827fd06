"""Keeps the import paths working that a release documented or exported: each gives the module in its new place."""

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType

ALIASES = {
    "qkms.backup": "qkms.crypto.backup",
    "qkms.carrying": "qkms.batchable",
    "qkms.ciphertext": "qkms.crypto.ciphertext",
    "qkms.hkdf": "qkms.crypto.hkdf",
    "qkms.hybrid": "qkms.crypto.hybrid",
    "qkms.kem": "qkms.crypto.kem",
    "qkms.labels": "qkms.crypto.labels",
    "qkms.programs": "qkms.cli",
    "qkms.programs.nodes": "qkms.tls.node_identity",
    "qkms.programs.start": "qkms.cli.entry_points",
    "qkms.recovery": "qkms.crypto.recovery",
    "qkms.sealed": "qkms.crypto.hybrid_encryption",
    "qkms.session": "qkms.crypto.session",
    "qkms.wrapping": "qkms.crypto.wrapping",
    "qkms_chaos.cluster": "qkms_dev.cluster",
    "qkms_chaos.cluster.waits": "qkms_dev.cluster.waits",
    "qkms_client.access_types": "qkms_client.types.access",
    "qkms_client.audit_export": "qkms_client.formats.audit_export",
    "qkms_client.backup_file": "qkms_client.formats.backup_file",
    "qkms_client.crypto_types": "qkms_client.types.crypto",
    "qkms_client.enums": "qkms_client.types.enums",
    "qkms_client.header": "qkms_client.types.header",
    "qkms_client.invitation": "qkms_client.types.invitation",
    "qkms_client.link_types": "qkms_client.types.links",
    "qkms_client.pending": "qkms_client.types.pending",
    "qkms_client.private_keys": "qkms_client.formats.private_keys",
    "qkms_client.renewal": "qkms_client.transport.identity.renewal",
    "qkms_client.root_types": "qkms_client.types.roots",
    "qkms_client.secret": "qkms_client.types.secret",
    "qkms_client.transport.renewal": "qkms_client.transport.identity.renewal",
    "qkms_node.config_sections": "qkms_node.config.sections",
    "qkms_node.integrations": "qkms_node.frontends",
    "qkms_qkd.failover": "qkms_qkd.links.failover",
    "qkms_qkd.identity": "qkms_qkd.http.identity",
    "qkms_qkd.link_factory": "qkms_qkd.links.factory",
    "qkms_qkd.opening": "qkms_qkd.links.factory",
    "qkms_qkd.serving.sae_face": "qkms_qkd.serving.sae_api",
    "qkms_qkd.serving.skip_face": "qkms_qkd.serving.skip_api",
}

RENAMED = {
    "qkms.backup": {
        "ChunkOpener": "ChunkDecryptor",
        "open_file_key": "unwrap_file_key",
        "seal_chunks": "encrypt_chunks",
        "seal_file_key": "wrap_file_key",
    },
    "qkms.carrying": {"Carried": "BatchableMethod"},
    "qkms.kem": {"try_out": "validate_public_key"},
    "qkms.recovery": {"sealed_root": "root_purpose"},
    "qkms.sealed": {"seal_to": "encrypt_to", "open_sealed_to": "decrypt_with"},
    "qkms_client.invitation": {"draw": "generate_token", "hashed": "hash_token", "text": "format_token"},
}
"""The names that a module had under its old path. Importing that path adds them."""


class _Importer:
    """Finds and loads the aliases. Extending `importlib.abc` would slow the start of every program."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        return ModuleSpec(name, self) if name in ALIASES else None  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        target = import_module(ALIASES[module.__name__])
        for old, new in RENAMED.get(module.__name__, {}).items():
            setattr(target, old, getattr(target, new))
        # The import system returns what `sys.modules` holds afterwards, so both paths share one module.
        sys.modules[module.__name__] = target


def install() -> None:
    """Makes the aliases importable.

    The importer is placed before all others, or a module of an aliased package would be loaded a second time.
    """
    sys.meta_path.insert(0, _Importer())
