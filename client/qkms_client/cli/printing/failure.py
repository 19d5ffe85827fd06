"""Message and exit code of a failed command. Pure.

Exit codes tell scripts what to do next; the reason code on stderr tells what
went wrong.
"""

from collections.abc import Mapping

import click

from qkms.approvals import SETTING
from qkms.printable import escape_controls
from qkms_client import errors as e
from qkms_client.cli.printing.argument_names import KEY_OPTIONS, name_arguments, reword, reword_subject

DONE = 0
FAILED = 1
"""Internal error in the node or in this program, or an invalid response: see the message."""
USAGE = 2
"""The command line, the profile or the input is invalid; nothing was changed. Also click's own code."""
REFUSED = 3
"""Refused: nothing changed, and the same command will be refused again."""
UNAVAILABLE = 4
"""The cluster could not serve the command now; nothing changed. Run it again later."""
UNKNOWN = 5
"""The command may or may not have taken effect: run it again with the --request-id shown."""
UNTRUSTED = 6
"""A ciphertext, signature, MAC, session peer or audit chain failed verification. Do not use it."""
SOME_FAILED = 7
"""Some items of a batch, keys of a selection, or writes of `apply` failed. The output says which and why."""
NOT_WRITTEN = 8
"""The result could not be written; the cluster has not changed."""
DONE_UNSEEN = 9
"""The change took effect, but the command was interrupted or its result could not be written."""
WARNED = 10
"""`status --check`: the cluster works, but there are warnings. `apply --dry-run`: something differs."""

_UNTRUSTED = (e.CiphertextMalformed, e.CiphertextRejected, e.SessionRejected, e.BackupInvalid)
RETRY_FIELDS = ("expected_primary_version", "expected_epoch")
"""Request fields that the command filled from an earlier read; a retry must send the same values."""
_FAILED = (e.InternalError, e.AnswerNotUnderstood)

EXIT_CODES = {
    0: "success",
    1: "internal error: in a node, with an incident number for its operator, or in this program",
    2: "invalid usage, profile or input; nothing was changed",
    3: "refused; nothing changed, and the same command will be refused again",
    4: "temporarily unavailable; nothing changed, run the command again later",
    5: "outcome unknown; run the command again with the --request-id shown",
    6: "a ciphertext, signature, MAC, session peer or audit chain failed verification; do not use it",
    7: "some items of a --batch, keys of a selection, or writes of apply failed; the output says which and why",
    8: "the result could not be written; nothing changed, fix the output and run the command again",
    9: "the change took effect, but its result was not shown; run the command again with the --request-id shown",
    10: "status --check: the cluster works, but there are warnings; apply --dry-run: something differs",
    130: "interrupted; nothing changed",
}


def exit_code(error: e.QkmsError) -> int:
    """The exit code of a command that ended with `error`."""
    if isinstance(error, e.OutcomeUnknown):
        return UNKNOWN
    if isinstance(
        error, (e.ProfileInvalid, e.ExportInvalid, e.PrivateKeyInvalid, e.RecoveryFailed, e.SetupInvalid)
    ):
        return USAGE
    if isinstance(error, _UNTRUSTED):
        return UNTRUSTED
    if isinstance(error, (e.Retryable, e.SessionNotEstablished)):
        return UNAVAILABLE
    if isinstance(error, _FAILED) or type(error) is e.QkmsError:
        return FAILED
    return REFUSED


def describe_retry(request_id: str, expected: Mapping[str, str]) -> str:
    """Explains how to run a command again without a second effect."""
    options = [f"--request-id {request_id}"]
    options += [f"--{name.replace('_', '-')} {expected[name]}" for name in RETRY_FIELDS if name in expected]
    return f"run the same command with {' '.join(options)}"


def explanation(error: e.QkmsError, retry_advice: str = "", command: click.Context | None = None) -> str:
    """Explains what happened and what to do next, in a few lines without a stack trace.

    Args:
        error: What the command ended with.
        retry_advice: How to retry a command for which --request-id does not help.
        command: The command that failed. The text then names its arguments in place of the API's fields.
    """
    # A profile's fields are the user's own words, and an approver must read the same text as the requester.
    if isinstance(error, e.ProfileInvalid | e.SetupInvalid | e.ApprovalRequired):
        command = None
    names = name_arguments(command.command.params, command.params) if command else {}
    message = reword_subject(error.message, names) if isinstance(error, e.InvalidField) else error.message
    lines = [f"qkms: {reword(str(error).replace(error.message, message), names)}"]
    others = [f"{v.field}: {v.description}" for v in error.fields if v.description not in error.message]
    lines += [f"  {reword(reword_subject(each, names), names)}" for each in others]
    if error.endpoint:
        lines.append(f"  node: {error.endpoint}")
    incident = error.metadata.get("incident")
    if incident:
        lines.append(f"  incident: {incident}")
    if isinstance(error, e.OutcomeUnknown) and error.request_id:
        lines.append(f"  what to do: {retry_advice or describe_retry(error.request_id, error.metadata)}")
    elif error.metadata.get("rule") == SETTING and not isinstance(error, e.ApprovalRequired):
        lines.append("  what to do: see docs/operate/approvals.md")
    # No access rule helps a platform identity.
    elif error.advice and error.advice not in error.message and "platform" not in error.metadata:
        is_general = message != error.message and error.advice == e.InvalidField.advice
        advice = "correct that argument, and run the command again" if is_general else error.advice
        lines.append(f"  what to do: {reword(advice, names)}")
    if command and (foreign := _list_foreign_options("\n".join(lines), command.command)):
        lines.append(f"  `qkms keys update` sets {' and '.join(foreign)}")
    return "\n".join(map(escape_controls, lines))


def _list_foreign_options(text: str, command: click.Command) -> list[str]:
    """Returns the options of `qkms keys update` that a reader of the text would look for in the wrong command."""
    own = {option for param in command.params for option in param.opts}
    return [option for option in KEY_OPTIONS if option in text and option not in own and "keys update" not in text]
