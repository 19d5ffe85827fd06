"""`qkms cluster replace`: carries out the steps of `Client.plan_replacement`, and reports each."""

import dataclasses
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import timedelta
from functools import partial
from pathlib import Path

import click
from click.core import ParameterSource

from qkms.cli.parameters import STREAM, DiskPath
from qkms.pki.authority import AuthorityUnusable
from qkms_client.cli import options
from qkms_client.cli.clients.effects import effects
from qkms_client.cli.commands.access.cert_intermediate import make_signing_node, open_authority
from qkms_client.cli.commands.cluster import invitations, removal_risks
from qkms_client.cli.commands.cluster.join_steps import list_successor_steps
from qkms_client.cli.options import Settings
from qkms_client.cli.printing.failure import UNAVAILABLE
from qkms_client.cli.printing.output import Json, print_json, print_lines, warn
from qkms_client.errors import MemberNotFound, MemberNotReady, OutcomeUnknown, Retryable
from qkms_client.flows.cluster.replacement_plan import SIGNING
from qkms_client.sync.client import Client
from qkms_client.types import MemberRole, ReplacementStep
from qkms_client.types import ReplacementAction as Action

POLL_S = 0.5
GAP_S = 120.0
"""How long --no-wait tries to get from the removal of OLD to the addition of NEW.

If OLD was its site's only node, the leader soon gives that site up, and makes a root without QKD.
"""
RESUME = "run the same command again, without --new-token; it continues where it stopped"
_FROM_OLD = "Default: that of OLD, at --host."


@click.command("replace")
@click.argument("old")
@click.argument("new")
@click.option("--host", default="", help="The host of NEW, which then has the ports of OLD.")
@click.option("--raft-address", default="", metavar="HOST:PORT", help=f"Address for other members. {_FROM_OLD}")
@click.option("--rpc-address", default="", metavar="HOST:PORT", help=f"Address for clients. {_FROM_OLD}")
@click.option(
    "--sae-id", default="", help="SAE id of NEW. Default: its node id; once OLD is gone, a custom one of OLD."
)
@click.option("--site", default="", help="Default: the site of OLD.")
@click.option(
    "--ca",
    type=DiskPath(file_okay=False, exists=True),
    metavar="FOLDER",
    help="The root CA's folder. Makes NEW a signing node, as `qkms cert intermediate` does.",
)
@click.option(
    "--ca-passphrase-file", type=options.FileName(), help="Passphrase of that CA, if it is not in its folder."
)
@invitations.token_ttl_option
@invitations.server_option
@click.option("--new-token", is_flag=True, help="Issue another token, if the first is lost or has expired.")
@click.option("--dry-run", is_flag=True, help="Only show the next step, and what the cluster would lose.")
@click.option("--no-wait", is_flag=True, help="Take the steps that are possible now, and return.")
@options.common
def replace(
    settings: Settings,
    old: str,
    new: str,
    ca: Path | None,
    ca_passphrase_file: str | None,
    token_ttl: float,
    server: str | None,
    new_token: bool,
    dry_run: bool,
    no_wait: bool,
    **place: str,
) -> None:
    """Replace the member OLD with a new node, NEW.

    Adds NEW, prints the command to run on its host, waits until it holds the root, promotes it, and removes OLD.
    NEW gets the role, site, seal mode, listeners and duties of OLD, which may be dead or already removed. To give
    NEW the id, an address or the SAE id of OLD, stop OLD first. It is then removed first, and even --no-wait
    waits up to two minutes to add NEW.

    The command warns before the cluster can take fewer failures. It keeps OLD while that is the only node that
    signs certificates or enrols nodes, and while no QKD root could follow its removal. It waits for --timeout, or
    else as long as the token is valid. If it stops for any reason, run it again: it continues from the cluster's
    state.

    Like `qkms cluster remove`, it asks before it removes a node whose root no other connected member holds.

    With --json, it prints one object for each step; `action` is ADD, WAIT, PROMOTE, REMOVE or DONE.

    \b
    Examples:
      qkms cluster replace node-1 node-4 --host 10.0.0.4
      qkms cluster replace node-1 node-4 --raft-address 10.0.0.1:9131 \\
        --rpc-address 10.0.0.1:9231
    """
    if ca_passphrase_file and not ca:
        raise click.UsageError("--ca-passphrase-file needs --ca")
    if place["host"] and (place["raft_address"] and place["rpc_address"]):
        raise click.UsageError("--host has no effect beside both addresses; remove it")
    has_host_option = click.get_current_context().get_parameter_source("host") is ParameterSource.COMMANDLINE
    if has_host_option and old == new and not (place["host"] or place["raft_address"] or place["rpc_address"]):
        raise click.UsageError(f"--host is empty; give it a value, or omit it so that {new} keeps its addresses")
    if ca is not None:
        _check_ca(ca, ca_passphrase_file)
    effects().retry_advice = "go on as said above"
    progress = _Progress(settings, old, new)
    with settings.client() as client:
        plan = partial(client.plan_replacement, old, new, timeout=None, **place)
        if dry_run:
            progress.show(plan(), "next: ")
            return
        run = _Replacement(client, progress, server, timedelta(seconds=token_ttl), new_token)
        if ca is not None:
            run.make_signing_node = partial(make_signing_node, settings, new, ca, ca_passphrase_file)
        try:
            is_done = run.take_steps(plan, 0 if no_wait else settings.timeout or token_ttl)
        except BaseException:
            if progress.last is not None:  # otherwise nothing has happened
                progress.show_stop("stopped")
            raise
    if not is_done:
        progress.show_stop("not finished" if no_wait else "out of time")
        raise click.exceptions.Exit(0 if no_wait else UNAVAILABLE)


@dataclass
class _Progress:
    """Shows each step and each warning once."""

    settings: Settings
    old: str
    new: str
    last: ReplacementStep | None = None
    shown: str = ""
    warned: set[str] = field(default_factory=set)

    def show(self, step: ReplacementStep, prefix: str = "", **more: Json) -> None:
        self.warn(*step.warnings)
        is_repeated = self.shown == step.description
        self.shown = step.description
        if self.settings.json and (more or not is_repeated):
            fields = {"action": step.action, "description": step.description, "warnings": step.warnings}
            print_json({"old": self.old, "new": self.new, **fields, **more})
        elif not is_repeated:
            is_result = bool(prefix) or step.action is Action.DONE
            print_lines(f"{prefix}{_describe(step)}", err=not is_result)

    def warn(self, *warnings: str) -> None:
        for warning in warnings:
            if warning not in self.warned:
                self.warned.add(warning)
                warn(warning)

    def show_stop(self, why: str) -> None:
        at = f"at the step: {_describe(self.last)}" if self.last else "before any step"
        lines = [f"qkms: replacing {self.old} with {self.new}: {why} {at}", f"  to go on: {RESUME}"]
        new = self.last.successor if self.last else None
        is_pending = new is not None and new.role is not MemberRole.VOTER and (new.role or effects().last)
        if new is not None and is_pending and not new.joined:
            lines.append("  if the token is lost or has expired: add --new-token")
        if is_pending:
            lines.append(f"  to give up: qkms cluster remove {self.new}")
        print_lines(*lines, err=True)


@dataclass
class _Replacement:
    """One run of the command."""

    client: Client
    progress: _Progress
    server: str | None
    token_ttl: timedelta
    wants_token: bool
    make_signing_node: Callable[[], None] | None = None
    has_signed: bool = False
    has_confirmed: bool = False

    def take_steps(self, plan: Callable[[], ReplacementStep], limit_s: float) -> bool:
        """Returns whether the replacement is complete; False if it still has to wait after `limit_s`."""
        begun = time.monotonic()
        while True:
            try:
                self.progress.last = step = self._wait_for_signing(plan())
                if self._take(step):
                    continue
            except (Retryable, OutcomeUnknown, MemberNotReady) as error:
                if self.progress.last is None:
                    raise
                self.progress.warn(str(error))  # The next plan shows what has become of the step.
            else:
                if step.action is Action.DONE:
                    return True
            is_in_gap = self.has_confirmed and not self.progress.last.successor.role
            if time.monotonic() - begun >= (limit_s or (GAP_S if is_in_gap else 0)):
                return False
            time.sleep(POLL_S)

    def _take(self, step: ReplacementStep) -> bool:
        """Returns whether it has changed anything."""
        new = step.successor
        if self.wants_token and new.joined and new.connected:
            self.wants_token = False
            self.progress.warn(f"{new.id} has joined, so it gets no new token")
        if step.action is Action.ADD or (self.wants_token and step.action is Action.WAIT and new.role):
            self._add(step)
            return True
        if step.action is Action.REMOVE and not new.role:
            self._find_enroller(new.id)  # OLD goes first, so make sure that NEW can follow.
        if step.action is Action.REMOVE and not self.has_confirmed:
            removal_risks.confirm_loss_of_roots(self.progress.old, self.client.list_members())
            self.has_confirmed = True
        self.progress.show(step)
        if step.action is Action.PROMOTE:
            self.client.promote_member(new.id)
        elif step.action is Action.REMOVE:
            try:
                self.client.remove_member(self.progress.old)
            except MemberNotFound:
                return False  # somebody else has
        return step.action in (Action.PROMOTE, Action.REMOVE)

    def _wait_for_signing(self, step: ReplacementStep) -> ReplacementStep:
        """With --ca, makes the successor a signing node as soon as it runs, and holds back other steps."""
        new = step.successor
        if self.make_signing_node is None or SIGNING in new.duties:
            return step
        if new.witness:
            self.progress.warn(f"{new.id} gets no intermediate CA, because a witness does not sign")
            self.make_signing_node = None
            return step
        if (
            not (new.joined and new.connected)
            or step.action is Action.ADD
            or not (step.is_recorded or step.predecessor)
        ):
            return step
        if not self.has_signed:
            self.make_signing_node()
            self.has_signed = True
        return dataclasses.replace(
            step, action=Action.WAIT, description=f"{new.id} to sign certificates", warnings=()
        )

    def _find_enroller(self, node_id: str) -> invitations.Enroller:
        return invitations.find_enroller(
            self.client, node_id, self.server, required=True, leaving=self.progress.old
        )

    def _add(self, step: ReplacementStep) -> None:
        new = step.successor
        settings = self.progress.settings
        # A learner that runs already is only recorded as the successor; nobody sees its token.
        needs_token = self.wants_token or not new.joined
        enroller = self._find_enroller(new.id) if needs_token else None
        self.progress.warn(*step.warnings)
        self.wants_token = True  # until it is shown
        invitation = self.client.add_member(
            new.id,
            new.raft_address,
            new.rpc_address,
            sae_id=new.sae_id,
            site=None if new.role else new.site,
            witness=new.witness,
            replaces=self.progress.old,
            token_ttl=self.token_ttl if needs_token else timedelta(seconds=1),
        )
        self.wants_token = False
        if enroller is None:
            self.progress.show(step)
        elif settings.json:
            self.progress.show(step, invitation=invitations.encode_invitation(invitation, enroller))
        else:
            self.progress.show(step)
            click.echo(invitations.describe_invitation(invitation, enroller))
            for line in list_successor_steps(self.client, step, enroller.statuses):
                print_lines(line, err=True)
        old = step.predecessor
        if old is not None and SIGNING in old.duties and self.make_signing_node is None:
            self.progress.warn(f"{old.id} signs certificates; {new.id} will only with --ca FOLDER")


def _describe(step: ReplacementStep) -> str:
    return f"waiting for {step.description}" if step.action is Action.WAIT else step.description


def _check_ca(folder: Path, passphrase_file: str | None) -> None:
    """Refuses an unusable CA before the first change."""
    if passphrase_file == STREAM:
        raise click.UsageError("--ca-passphrase-file: name a file; the passphrase is needed again when NEW runs")
    try:
        open_authority(folder, passphrase_file).require_intermediates()
    except AuthorityUnusable as error:
        raise click.UsageError(f"--ca: {error}") from None
