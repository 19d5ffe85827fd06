"""Dialogs that use a key: try an encryption, and copy a public key."""

import base64
import binascii
from collections.abc import Awaitable, Callable
from functools import partial

from nicegui import ui

from qkms_client.console.frame.approvals import run_in_dialog
from qkms_client.console.frame.layout import action_button, open_dialog
from qkms_client.console.polling.monitor import Monitor
from qkms_client.descriptions.pairs import describe_doubt
from qkms_client.errors import QkmsError
from qkms_client.types import Key, PublicKeyFormat
from qkms_client.types.algorithms import PUBLIC_KEY_ENCRYPTION

_COPY = """() => navigator.clipboard.writeText(getElement(%d).inputValue)
  .then(() => emit(true), () => emit(false))"""


def parse_pairs(text: str, what: str, warn: Callable[[str], object] | None = None) -> dict[str, str]:
    """Reads a pair NAME=VALUE from each line. Raises ValueError.

    As in the command, an ambiguous pair is refused. With `warn`, it is reported there and taken as it is.
    """
    pairs: dict[str, str] = {}
    for number, line in enumerate(text.splitlines(), start=1):
        if not line.strip():
            continue
        name, equals, value = line.partition("=")
        source = f"Line {number} of the {what}"
        if not equals or not name or name in pairs:
            raise ValueError(f"{source} must be NAME=VALUE, with a name of its own.")
        if doubt := describe_doubt(source, name, value, "give each its own line"):
            if warn is None:
                raise ValueError(f"{doubt}. If you mean that value, use the command line, with --literal.")
            warn(f"{doubt}.")
        pairs[name] = value
    return pairs


def add_encryption_button(monitor: Monitor, key: Key) -> None:
    """A button that opens a dialog to encrypt and decrypt text."""
    action_button("Try an encryption", key.key_id, partial(_open_encryption, monitor, key))


def add_public_key_button(monitor: Monitor, key: Key, version: int) -> None:
    """A button that opens a dialog with the public key of a version."""
    action_button("Public key", f"of version {version}", partial(_open_public_key, monitor, key, version))


def _open_encryption(monitor: Monitor, key: Key) -> None:
    client = monitor.client
    is_rsa = key.algorithm in PUBLIC_KEY_ENCRYPTION

    async def encrypt() -> str:
        ciphertext.set_value("")
        made = await client.encrypt(key, plaintext.value.encode(), context=parse_pairs(context.value, "context"))
        ciphertext.set_value(base64.b64encode(made.ciphertext).decode())
        version.set_value(made.version)
        return f"Encrypted with version {made.version}, grade {made.grade}."

    async def decrypt() -> str:
        try:
            data = base64.b64decode("".join(ciphertext.value.split()), validate=True)
        except binascii.Error, ValueError:
            raise ValueError("The ciphertext is not base64.") from None
        if is_rsa and not version.value:
            raise ValueError("Enter the version that has made this ciphertext.")
        pairs = parse_pairs(context.value, "context", warning.set_text)  # it must equal that of the ciphertext
        opened = await client.decrypt(key, data, version=int(version.value) if is_rsa else None, context=pairs)
        try:
            decrypted.set_text(opened.plaintext.decode())
        except UnicodeDecodeError:
            decrypted.set_text(base64.b64encode(opened.plaintext).decode())
            return f"Decrypted with version {opened.version}. It is not text in UTF-8, so here it is in base64:"
        return f"Decrypted with version {opened.version}{':' if opened.plaintext else '. The plaintext is empty.'}"

    def forget() -> None:
        result.classes(remove="text-negative").set_text("")
        decrypted.set_text("")
        warning.set_text("")

    async def show(call: Callable[[], Awaitable[str]]) -> None:
        forget()
        result.set_text("Waiting for the cluster…")
        for element in (*fields, *actions):  # so that the result belongs to what they show
            element.disable()
        try:
            result.set_text(await run_in_dialog(dialog, result, call))
        except (QkmsError, ValueError) as error:
            result.classes("text-negative").set_text(str(error))
        for element in (*fields, *actions):
            element.enable()

    with open_dialog(f"Try an encryption with {key.key_id}") as dialog:
        ui.label("These are real calls, with your permissions, and the audit log records them.")
        plaintext = _add_text("Plaintext").props("autofocus")
        context = _add_text("Context: NAME=VALUE on each line", "\n".join(f"{n}=" for n in key.required_context))
        context.set_visibility(not is_rsa)
        ciphertext = _add_text("Ciphertext in base64").classes("qk-code")
        # Trying each version would count as a use of all those that fail.
        version = ui.number("Version, which RSA-OAEP does not record", min=1, max=2**32 - 1, precision=0)
        version.props("outlined dense").classes("w-full").set_visibility(is_rsa)
        fields = [field.on_value_change(forget) for field in (plaintext, context, ciphertext, version)]
        warning = ui.label().classes("w-full qk-wrap")
        warning.bind_visibility_from(warning, "text", backward=bool)
        result = ui.label().classes("w-full qk-wrap").props('role="status"')
        decrypted = ui.label().classes("qk-verbatim")
        decrypted.bind_visibility_from(decrypted, "text", backward=bool)
        with ui.row().classes("w-full justify-end"):
            ui.button("Close", on_click=dialog.close).props("flat no-caps")
            _add_copy_button(ciphertext, "Copy ciphertext").props("outline")
            actions = [
                ui.button("Decrypt", on_click=partial(show, decrypt)).props("outline no-caps"),
                ui.button("Encrypt", on_click=partial(show, encrypt)).props("no-caps"),
            ]


async def _open_public_key(monitor: Monitor, key: Key, version: int) -> None:
    with open_dialog(f"Public key of {key.key_id}, version {version}") as dialog:
        text = _add_text("Public key").props("readonly rows=8").classes("qk-code")
        result = ui.label("Waiting for the cluster…").props('role="status"')
        with ui.row().classes("w-full justify-end"):
            ui.button("Close", on_click=dialog.close).props("flat no-caps")
            copy = _add_copy_button(text, "Copy")
            copy.disable()
    try:
        public = await monitor.client.get_public_key(key, version=version)
    except QkmsError as error:
        result.classes("text-negative").set_text(str(error))
        return
    is_pem = public.format is PublicKeyFormat.SPKI_DER
    text.set_value(public.pem() if is_pem else base64.b64encode(public.public_key).decode())
    result.set_text(f"{public.algorithm}, {'in PEM' if is_pem else 'raw bytes in base64'}")
    copy.enable()


def _add_text(label: str, value: str = "") -> ui.textarea:
    return ui.textarea(label, value=value).props("outlined dense rows=2 spellcheck=false").classes("w-full")


def _add_copy_button(source: ui.textarea, label: str) -> ui.button:
    """Adds a button that copies the text of `source`.

    The copying runs in the browser, because some browsers allow it only while they handle the click.
    """
    texts = {True: "Copied.", False: "The browser refused to copy: select the text instead."}
    button = ui.button(label).props("no-caps")
    return button.on("click", lambda event: ui.notify(texts[event.args is True]), js_handler=_COPY % source.id)
