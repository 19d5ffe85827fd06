"""The part of `qkms-node check` about what a node needs to start: extras, its seal, and folders to write to."""

import os
from collections.abc import Iterator
from importlib.util import find_spec
from pathlib import Path

from qkms.fs import lookup
from qkms.fs.installation import advise_extra
from qkms.fs.permissions import describe_exposure
from qkms.fs.redaction import describe_secret_file
from qkms_node.cli.foreign_files import find_foreign_files
from qkms_node.config.fields import ConfigError
from qkms_node.config.layout import Layout, locate_record
from qkms_node.config.node import Config
from qkms_node.service.cluster.bootstrap_mark import DataMissing, require_data
from qkms_node.service.cluster.member_file import load_members
from qkms_node.service.root_store.roots import FILE_NAME as ROOT_STORE
from qkms_node.service.root_store.seals.seal import SealError
from qkms_node.setup.reseal import is_wrong_key
from qkms_node.telemetry.traces import TracingUnavailable, require_tracing


def find_start_errors(config: Config) -> Iterator[str]:
    """Yields each problem that would end `serve` here; begins with the field."""
    if config.tracing is not None:
        try:
            require_tracing()
        except TracingUnavailable as error:
            yield f"tracing: {error}"
    if problem := _explain_unwritable(config.node.data_dir):
        yield f"node.data_dir: {problem}"
    yield from find_foreign_files(config)
    try:
        load_members(config)
        require_data(config)
    except ConfigError as error:
        yield f"cluster.members: {error}"
    except DataMissing as error:
        yield f"node.data_dir: {error}"
    except PermissionError:
        pass  # the folder belongs to the node's user, and `find_start_warnings` says so
    except OSError as error:
        yield f"node.data_dir: {error.filename} cannot be read: {error.strerror}"
    yield from _seal_errors(config)


def find_start_warnings(config: Config) -> Iterator[str]:
    """Yields a warning for each folder that this user cannot write; the node may run as another."""
    if not os.access(folder := _find_existing(config.node.data_dir), os.W_OK | os.X_OK):
        yield f"node.data_dir: this user cannot write to {folder}; the node's user must be able to"
    if not os.access(folder := config.tls.certificate.resolve().parent, os.W_OK):
        yield (
            f"tls: {folder} is read-only, so the node cannot renew its certificate; replace the files before it "
            "expires"
        )


def find_lost_edit(layout: Layout) -> Iterator[str]:
    """Yields a warning if an edited file has replaced the link to the configuration, as after `sed -i`."""
    link = layout.link
    record = locate_record(link)
    # Releases up to 0.5.0 leave a copy in place of the link, and write no record.
    if not lookup.is_visible(record) or lookup.is_symlink(link) or not lookup.is_file(link):
        return
    originals = [record, layout.config_file] if layout.secrets else [record]
    if link.read_bytes() not in map(lookup.read_optional, originals):
        source = layout.config_file if layout.secrets else "the folder of --secrets"
        yield (
            f"{link} is an edited file instead of a link, and the next start with --secrets discards it; "
            f"make your changes in {source}"
        )


def _seal_errors(config: Config) -> Iterator[str]:
    seal = config.seal
    if seal.mode == "keyfile" and seal.key_file is not None:
        try:
            if lookup.exists(seal.key_file):
                if is_wrong_key(config, seal.key_file):
                    yield (
                        f"seal.key_file: {seal.key_file} does not open {config.node.data_dir / ROOT_STORE}; "
                        "restore the key file with which this node last ran"
                    )
            elif lookup.exists(config.node.data_dir / ROOT_STORE, follow_symlinks=False):
                yield f"seal.key_file: {seal.key_file} is missing, but the root store needs it; restore the file"
            elif problem := _explain_unwritable(seal.key_file.parent):
                yield f"seal.key_file: {seal.key_file} cannot be created: {problem}"
        except (SealError, OSError) as error:
            yield f"seal.key_file: {error}"
    if seal.mode == "pkcs11" and find_spec("pkcs11") is None:
        yield f"seal.mode: pkcs11 needs python-pkcs11; {advise_extra('pkcs11')}"
    if seal.secret_file is not None:
        try:
            if not lookup.is_file(seal.secret_file):
                yield "seal.secret_file: the file does not exist"
            elif seal.mode in ("passphrase", "pkcs11") and (exposed := describe_exposure(seal.secret_file)):
                yield f"seal.secret_file: {describe_secret_file(seal.secret_file)}: {exposed}"
        except OSError as error:
            yield f"seal.secret_file: the file cannot be read: {error.strerror}"


def _explain_unwritable(folder: Path) -> str:
    """Why no user can create or write this folder; empty if one can."""
    existing = _find_existing(folder)
    if not lookup.is_dir(existing):
        return f"{existing} is not a folder"
    if os.statvfs(existing).f_flag & os.ST_RDONLY:
        return f"{existing} is on a read-only file system"
    return ""


def _find_existing(path: Path) -> Path:
    """The path or its nearest ancestor that this user can see."""
    return next(one for one in (path, *path.absolute().parents) if lookup.is_visible(one))
