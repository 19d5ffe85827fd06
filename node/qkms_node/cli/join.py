"""Implements `qkms-node join`: reads the token, and prints the result of `setup.join`."""

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from getpass import getpass
from pathlib import Path
from typing import Any

import click

from qkms.cli.parameters import STREAM, Name
from qkms.fs import lookup
from qkms.fs.bounded import MAX_INPUT_BYTES
from qkms_node.cli.init_steps import INSTALL_NODE
from qkms_node.cli.options import PATH, NodeCommand
from qkms_node.cli.unit import join_group
from qkms_node.config.inheritance import DUTIES, list_duties, look_up
from qkms_node.config.layout import CONFIG_NAME, find_layout
from qkms_node.setup.join import join, review_config
from qkms_node.setup.join_config import JoinOptions
from qkms_node.setup.join_inherit import Inherited, list_references
from qkms_node.setup.join_input import JoinFailed
from qkms_node.setup.kubernetes import PROFILE, add_joined_node
from qkms_node.setup.pods import is_mounted

_FROM_RECORD = "Default: the address in the member record; for a pod of the Helm chart, every address."


@click.command("join", cls=NodeCommand)
@click.option("--token", required=True, metavar="TOKEN", help="From qkms cluster add; - reads it from stdin.")
@click.option("--server", required=True, metavar="HOST:PORT", help="The [enrol] listener of any node.")
@click.option("--ca-fingerprint", required=True, metavar="SHA256", help="From qkms cluster add.")
@click.option("--dir", "folder", type=PATH, default=".", metavar="DIR", help="Default: the current folder.")
@click.option("--raft-listen", default="", metavar="HOST:PORT", help=_FROM_RECORD)
@click.option("--rpc-listen", default="", metavar="HOST:PORT", help=_FROM_RECORD)
@click.option(
    "--crypto-listen", default="", metavar="HOST:PORT", help="Serve busy services here (rpc.crypto_listen)."
)
@click.option("--enrol-listen", default="", metavar="HOST:PORT", help="Serve enrolment here.")
@click.option(
    "--kme-id",
    default="",
    metavar="ID",
    help="The name in the certificate of this site's KME. Default: as in the site's links, or kme-4 for node-4.",
)
@click.option(
    "--kme-url",
    "kme_urls",
    multiple=True,
    metavar="[NAME=]URL",
    help="https://HOST:PORT of this site's KME. Repeat it, with names, if the site has several.",
)
@click.option(
    "--seal",
    type=Name(["keyfile", "passphrase", "pkcs11", "peers"]),
    help="How the node seals its root store. Default: inherited.",
)
@click.option(
    "--without",
    type=Name(list(DUTIES)),
    multiple=True,
    metavar="DUTY",
    help=f"Do not inherit this: {', '.join(DUTIES)}. Repeatable.",
)
@click.option(
    "--set",
    "settings",
    multiple=True,
    metavar="SECTION.FIELD=VALUE",
    help="Override an inherited field of node.toml, such as metrics.listen=127.0.0.1:9400. Repeatable.",
)
@click.pass_context
def command(
    ctx: click.Context, /, token: str, server: str, ca_fingerprint: str, folder: Path, **settings: Any
) -> None:
    """Exchange a one-time token for a certificate, and write a new node's configuration.

    `qkms cluster add` and `qkms cluster replace` print this command with its arguments. The node's site, and
    whether it is a witness, come from the cluster.

    The node inherits the seal mode, listeners and duties of the member that it replaces, or else of the --server.
    Secrets are never sent: the command lists the files that you have to supply.
    """
    if ctx.find_root().params["config_file"] is not None:
        ctx.fail("join takes no --config: it writes a new configuration to --dir")
    layout = find_layout(folder / CONFIG_NAME)
    if layout.unit is not None:
        folder = layout.config_file.parent
        ctx.with_resource(_change_installed(folder))
    options = JoinOptions(folder, **settings)
    joined = join(_read_token() if token == STREAM else token, server, ca_fingerprint, options)
    config = joined.config
    inherited = joined.inherited
    reviewed = review_config(config, options) if joined.is_complete else ()
    for warning in (*(inherited.warnings if inherited else ()), *reviewed):
        print(f"qkms-node: {config}: warning: {warning}", file=sys.stderr)
    for line in _describe(inherited, config) if inherited else ():
        print(line)
    if layout.unit is not None:
        print(f"{config} is ready: sudo systemctl restart {layout.unit}")
        return
    if inherited and inherited.pod:
        _finish_pod(config.parent, inherited.pod, options)
        return
    install = f"{INSTALL_NODE} {config.parent}"
    print(f"In production, start it with its secrets off the data disk: {install}")
    print("The following command is only for a node that runs by hand.")
    if inherited and inherited.needs:
        print(f"Then: qkms-node check --config {config} && qkms-node serve --config {config}")
    else:
        print(f"{config} is ready: qkms-node serve --config {config}")


def _finish_pod(home: Path, node_id: str, options: JoinOptions) -> None:
    """Makes the folder ready to become a Secret, and prints what remains to do. Raises JoinFailed."""
    if not (options.raft_listen and options.rpc_listen):
        print(f"{node_id} has the host name of a pod, so it listens at every address of that pod.")
    try:
        notes = add_joined_node(home, node_id)
    except OSError as error:
        raise JoinFailed(f"{node_id} has joined, but its Secret or forwarded port is missing: {error}") from None
    except ValueError:
        raise JoinFailed(f"{home.parent / PROFILE} is malformed; correct it, and add {node_id} there") from None
    if notes is not None:
        for note in notes:
            print(note)
        print(f"{node_id} is now in kustomization.yaml. List any file that you supply later there too.")
        print(f"Add {node_id} to values.yaml.")
    else:
        print(f"Give {home} a seal.key, and add the node to kustomization.yaml, values.yaml and {PROFILE}.")
    print('Then continue with "Add a node" in docs/operate/kubernetes.md.')


@contextmanager
def _change_installed(secrets: Path) -> Iterator[None]:
    """Keeps the files that the block replaces readable for the node.

    Raises JoinFailed if only install-node can replace them.
    """
    if os.geteuid() != 0 or lookup.is_symlink(secrets / "node.key"):  # the link leads to a credential
        node = secrets.name
        raise JoinFailed(
            f"the key in {secrets} cannot be replaced from here, so the token was not used. Run:\n"
            f"  mkdir -m 700 ~/{node} && sudo cat {secrets / CONFIG_NAME} > ~/{node}/{CONFIG_NAME}\n"
            f"Then repeat this command with --dir ~/{node}, and run:\n"
            f"  {INSTALL_NODE} ~/{node}"
        )
    join_group(secrets)
    try:
        yield
    finally:
        for path in lookup.list_tree(secrets):
            if lookup.is_file(path) and not lookup.is_symlink(path):
                os.chown(path, 0, secrets.stat().st_gid)
                path.chmod(0o440)


def _describe(inherited: Inherited, config: Path) -> Iterator[str]:
    """Yields what the node does, and what the operator has to supply."""
    settings = inherited.settings
    seal = settings["seal"]
    if inherited.origin:
        yield f"Inherited from {inherited.origin}:"
        yield f"  {'seal':<10} {seal['mode']}"
        for duty in list_duties(settings):
            yield f"  {duty:<10} {_summarize(look_up(settings, DUTIES[duty]))}"
        missing = {str(need) for need in inherited.needs}
        for name, value in list_references(settings, config.parent):
            if value not in missing:
                yield f"  {'uses':<10} {value}  ({name})"
    for duty, needs in inherited.waiting_needs.items():
        files = " and ".join(map(str, needs))
        yield f"Left out: {duty}. To use it, supply {files}, and uncomment its section in {config.name}."
    if seal["mode"] == "pkcs11":
        yield f"This machine needs the PKCS #11 token {seal['token_label']}; the node creates its key there."
    if seal["mode"] in ("passphrase", "pkcs11") and "secret_file" not in seal:
        secret = "PIN" if seal["mode"] == "pkcs11" else "passphrase"
        if "secret_fd" in seal:
            yield f"Start the node with its {secret} on file descriptor {seal['secret_fd']}."
        else:
            yield f"The node starts sealed. Give it its {secret}: qkms-node unseal --config {config}"
    needs = [need for need in inherited.needs if not (inherited.pod and is_mounted(need.path, config.parent))]
    if folders := [need for need in needs if need.is_folder]:
        yield "Mount or create these folders before the node starts, and let its user write to them:"
        yield from (f"  {need}  ({need.field})" for need in folders)
    if others := [need for need in needs if not need.is_folder]:
        yield "Supply these before the node starts; secrets and keys need mode 0600:"
        yield from (f"  {need}  ({need.field})" for need in others)


def _summarize(value: Any) -> str:
    if isinstance(value, list):
        return ", ".join(map(_summarize, value))
    if not isinstance(value, dict):
        return str(value)
    names = ("listen", "tls_listen", "endpoint", "dir", "folder", "kme_url")
    return ", ".join(part[name] for part in value.get("kmes") or [value] for name in names if name in part)


def _read_token() -> str:
    """Reads the token without an echo, or from a pipe; other users could see it on the command line."""
    return getpass("Token: ") if sys.stdin.isatty() else sys.stdin.readline(MAX_INPUT_BYTES)
