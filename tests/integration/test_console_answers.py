"""The console's answers belong to their questions, and its dialogs to their keys. One node, in a real browser."""

import asyncio
import base64
import math
import os
import re
import threading
from concurrent.futures import FIRST_COMPLETED, Future, wait
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest
from playwright.sync_api import expect

from one_node.local_node import ALICE, BOB, local_node
from one_node.two_people import CAROL, write_profile
from qkms_client import Client
from qkms_client.errors import PermissionDenied
from qkms_client.types.access import AuditChain
from qkms_node.config.sections import Rule
from sdk_rigs.console_browser import at, open_browser, open_console, open_page, picture, run_console, survey

pytestmark = [pytest.mark.node, pytest.mark.slow, pytest.mark.filterwarnings("ignore::DeprecationWarning")]
RULES = (
    Rule(principals=(ALICE.uri, CAROL.uri), actions=("*",), keys=("*",)),
    Rule(principals=(BOB.uri,), actions=("keys.get", "keys.list"), keys=("*",)),
)
EVIL = "<img src=x onerror=\"document.title='owned'\">"
DARK_PAPER = 0.013
"""The relative luminance of a dialog in dark mode, whose pages are darker still."""


@contextmanager
def run_node(folder):
    """Runs a node in a thread, because the browser's driver has this thread's event loop."""
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    started = Future()
    ended = threading.Event()

    async def serve():
        async with local_node(folder, rules=RULES) as node:
            await node.node.wait_root()
            started.set_result(node)
            await asyncio.to_thread(ended.wait)

    thread.start()
    serving = asyncio.run_coroutine_threadsafe(serve(), loop)
    try:
        wait([started, serving], return_when=FIRST_COMPLETED)
        yield started.result(0)
    finally:
        ended.set()
        wait([serving])
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()
        serving.result()


@pytest.fixture(scope="module")
def rig(tmp_path_factory):
    folder = tmp_path_factory.mktemp("console")
    with (
        run_node(folder) as node,
        Client(node.profile(ALICE)) as alice,
        open_browser() as browser,
        open_console(browser, write_profile(folder / "carol.toml", node, CAROL)) as page,
    ):
        yield SimpleNamespace(node=node, alice=alice, browser=browser, page=page, folder=folder)


def open_change(page, name):
    page.get_by_role("button", name=name).click()
    return page.get_by_role("dialog")


def press(dialog, name):
    dialog.get_by_role("button", name=name, exact=True).click()
    expect(dialog).to_have_count(0)


def test_an_explanation_repeats_its_question_and_follows_it(rig):
    page = rig.page
    rig.alice.create_key("asked")
    at(page, "/access")
    answer = page.get_by_role("region", name="answer")
    page.get_by_label("Key", exact=True).fill("asked")
    page.get_by_label("Principal").fill(ALICE.uri)
    page.keyboard.press("Enter")
    expect(answer).to_contain_text(f"Allowed: {ALICE.uri}, crypto.encrypt on asked")
    page.get_by_label("Principal").fill(BOB.uri)
    expect(page.get_by_text("This answers the previous question")).to_be_visible()
    page.keyboard.press("Enter")
    expect(answer).to_contain_text(f"Denied: {BOB.uri}, crypto.encrypt on asked")
    rig.alice.create_grant(
        BOB.uri, actions=["crypto.decrypt"], keys=["asked"], ttl=timedelta(hours=1), context_keys=["tenant"]
    )
    expect(page.get_by_role("cell", name="context tenant")).to_be_visible()
    expect(page.get_by_text("You may not see")).to_have_count(0)
    survey(page, "access")
    page.go_back()
    expect(answer).to_contain_text(f"Allowed: {ALICE.uri}")
    page.get_by_label("Principal").fill("")
    page.keyboard.press("Enter")
    expect(answer).to_contain_text("Permissions: *, crypto.encrypt on asked")


def test_a_long_table_keeps_its_page(rig):
    page = rig.page
    for number in range(26):
        rig.alice.create_tenant(f"tenant-{number:02}")
    at(page, "/access")
    page.get_by_role("button", name="Next page").click()
    page.wait_for_url("**/access?tenants-page=2")
    page.reload()
    expect(page.get_by_role("cell", name="tenant-25")).to_be_visible()


def test_the_list_of_keys_keeps_its_place_and_a_search_begins_at_its_first_page(rig):
    page = rig.page
    for number in range(27):
        rig.alice.create_key(f"page-{number:02}")
    at(page, "/keys?prefix=page&page=x")
    page.locator(".q-pagination").get_by_text("2", exact=True).click()
    page.get_by_role("link", name="page-26").click()
    expect(page.get_by_text("Version 1: active")).to_be_visible()
    page.go_back()
    expect(page.get_by_role("link", name="page-26")).to_be_visible()
    expect(page.get_by_label("Name begins with")).to_have_value("page")
    page.get_by_label("Name begins with").fill("page-")
    expect(page.get_by_role("link", name="page-00")).to_be_visible()


def test_the_page_of_a_key_shows_who_needs_each_version_before_it_is_destroyed(rig):
    page, alice = rig.page, rig.alice
    alice.create_key("invoices", labels={"description": "Invoices of the web shop"})
    old = alice.encrypt("invoices", b"x").ciphertext
    for _ in range(3):
        alice.rotate_key("invoices")
    alice.compromise_version("invoices", 3, reason="found in a core dump")
    alice.encrypt("invoices", b"x")
    alice.decrypt("invoices", old)
    at(page, "/keys/invoices")
    for text in ("v1 deactivated, still in use", "v2 deactivated, can be retired", "found in a core dump"):
        expect(page.get_by_text(text)).to_be_visible()
    expect(page.get_by_text("Invoices of the web shop", exact=True)).to_be_visible()
    expect(page.get_by_role("row").filter(has_text="CryptoService/Decrypt")).to_contain_text(ALICE.uri)
    expect(page.get_by_role("row").filter(has_text=BOB.uri)).to_contain_text("keys.get")
    survey(page, "key")
    page.get_by_text("A deny wins").scroll_into_view_if_needed()
    picture(page, "console-usage")

    dialog = open_change(page, "Disable version 1")
    expect(dialog).not_to_contain_text("primary")
    press(dialog, "Disable")
    dialog = open_change(page, "Destroy version 1")
    expect(dialog).to_contain_text("a grace period of 32 days")
    expect(dialog).to_contain_text(f"{ALICE.uri} CryptoService/Decrypt")
    promised = re.search(r"erasure is on (\S+) at (\S+)", dialog.inner_text())
    survey(page, "destroy")
    press(dialog, "Destroy")
    erasure = alice.list_versions("invoices")[0].destroy_time
    assert timedelta(0) <= erasure - datetime.fromisoformat(f"{promised[1]}T{promised[2]}Z") < timedelta(hours=1)
    expect(page.get_by_text(f"to be erased {erasure.astimezone(UTC):%Y-%m-%d}")).to_be_visible()


def test_a_version_cannot_be_destroyed_before_its_callers_have_loaded(rig):
    page = rig.page
    rig.alice.create_key("awaited")
    rig.alice.rotate_key("awaited")
    rig.alice.disable_version("awaited", 1)
    at(page, "/keys/awaited")
    expect(page.get_by_text("v2 active")).to_be_visible()
    page.evaluate("""() => new MutationObserver(() => {
      const button = [...document.querySelectorAll('[role=dialog] button')].find(b => b.innerText === 'Destroy');
      const hasCallers = /No call has used|callers, because/.test(document.body.innerText);
      if (button) (window.seen ??= []).push([button.disabled, hasCallers]);
    }).observe(document.body, {subtree: true, childList: true, attributes: true})""")
    dialog = open_change(page, "Destroy version 1")
    expect(dialog.get_by_role("button", name="Destroy")).to_be_enabled()
    assert {is_disabled for is_disabled, has_callers in page.evaluate("seen") if not has_callers} == {True}


def test_disabling_the_primary_version_is_an_outage(rig):
    page = rig.page
    rig.alice.create_key("orders", labels={"description": EVIL})
    at(page, "/keys/orders")
    dialog = open_change(page, "Disable version 1")
    expect(dialog).to_contain_text("All encryption with this key fails")
    press(dialog, "Disable")
    expect(page.get_by_text("All encryption fails, because the primary version 1 is disabled")).to_be_visible()
    expect(page.get_by_text(EVIL, exact=True)).to_be_visible()
    dialog = open_change(page, "Destroy version 1")
    expect(dialog).to_contain_text("a grace period of 1 day")
    rig.alice.enable_version("orders", 1)
    expect(dialog).to_contain_text("This no longer holds")
    expect(dialog.get_by_role("button", name="Destroy")).to_be_disabled()
    rig.alice.disable_version("orders", 1)
    at(page, "/keys?prefix=orders")
    expect(page.locator("tr.qk-row-bad")).to_contain_text("enabled, but its primary version is disabled")
    survey(page, "keys")


def test_a_rotation_promises_only_what_holds_for_this_key(rig):
    page = rig.page
    rig.alice.create_key("releases", algorithm="ED25519")
    rig.alice.compromise_version("releases", 1)
    at(page, "/keys/releases")
    expect(page.get_by_text("grade CLASSICAL")).to_be_visible()
    dialog = open_change(page, "Rotate releases")
    expect(dialog).to_contain_text("The signatures of version 1 (compromised) cannot be verified")
    expect(dialog).not_to_contain_text(re.compile("data|can still"))


def test_a_staged_version_waits_visibly_and_can_be_aborted(rig):
    page, alice = rig.page, rig.alice
    for key, staleness in (("slow", timedelta(minutes=10)), ("fast", timedelta(seconds=4))):
        alice.create_key(key, max_staleness=staleness)
        alice.validate_version(alice.stage_version(key))
    at(page, "/keys/fast")
    press(open_change(page, "Activate version 2"), "Activate")
    expect(page.get_by_text("Version 2: active")).to_be_visible()
    at(page, "/keys/slow")
    dialog = open_change(page, "Activate version 2")
    expect(dialog).to_contain_text("This is possible from")
    expect(dialog.get_by_role("button", name="Activate")).to_be_disabled()
    press(dialog, "Cancel")
    press(open_change(page, "Abort version 2"), "Abort")
    expect(page.get_by_text("Version 2: aborted")).to_be_visible()


def test_a_text_under_an_old_rsa_version_decrypts_as_it_was(rig):
    page = rig.page
    text = f"two  spaces\n\n  {EVIL}"
    rig.alice.create_key("rsa", algorithm="RSA_2048")
    at(page, "/keys/rsa")
    dialog = open_change(page, "Try an encryption rsa")
    page.get_by_label("Plaintext").fill(text)
    dialog.get_by_role("button", name="Encrypt", exact=True).click()
    expect(dialog).to_contain_text("Encrypted with version 1, grade CLASSICAL")
    ciphertext = page.get_by_label("Ciphertext").input_value()
    press(dialog, "Close")
    press(open_change(page, "Rotate rsa"), "Rotate")
    expect(page.get_by_text("Version 2: active")).to_be_visible()
    open_change(page, "Try an encryption rsa")
    page.get_by_label("Ciphertext").fill(ciphertext)
    dialog.get_by_role("button", name="Decrypt").click()
    expect(dialog).to_contain_text("Enter the version")
    page.get_by_label("Version, which").fill("1")
    dialog.get_by_role("button", name="Decrypt").click()
    expect(dialog).to_contain_text("Decrypted with version 1")
    assert page.locator(".qk-verbatim").inner_text() == text
    assert {each.version for each in rig.alice.key_usage("rsa").uses} == {1}
    survey(page, "decrypt")
    page.get_by_label("Ciphertext").fill("AAAA")
    expect(dialog).not_to_contain_text("Decrypted")


def test_a_viewer_learns_what_is_hidden_and_when_the_console_has_ended(rig):
    rig.alice.create_key("hidden")
    rig.alice.rotate_key("hidden")
    profile = write_profile(rig.folder / "bob.toml", rig.node, BOB)
    with run_console(profile) as (console, link), open_page(rig.browser, link) as page:
        at(page, "/access")
        expect(page.get_by_text("You may not see the grants of others")).to_be_visible()
        at(page, "/keys/hidden")
        expect(page.get_by_text("v1 deactivated, use unknown")).to_be_visible()
        expect(page.get_by_text(re.compile(r"You may not see this.*keys\.usage"))).to_be_visible()
        at(page, "/cluster")
        expect(page.get_by_role("cell", name="status denied")).to_be_visible()
        console.terminate()
        expect(page.get_by_text(re.compile(r"Disconnected since \d{4}-.* UTC"))).to_be_in_viewport()
        expect(page.get_by_role("region", name="verdict")).to_be_hidden()
        survey(page, "disconnected")


def test_audit_finds_refusals_by_credential_and_method(rig):
    page = rig.page
    rig.alice.create_key("audited")
    rig.alice.encrypt("audited", b"x")
    with Client(rig.node.profile(BOB)) as bob:
        bob.get_key("audited")
        with pytest.raises(PermissionDenied):
            bob.encrypt("audited", b"x")
    [refusal] = rig.alice.search_audit(AuditChain.CALLS, principal=BOB.uri, method="Encrypt").records
    rows = page.locator("tbody tr")
    at(page, "/audit?resource=audited&method=encrypt")
    expect(rows).to_have_count(2)
    page.get_by_label("Method").fill("")
    page.get_by_label("Credential").fill(refusal.credential)
    page.keyboard.press("Enter")
    expect(rows).to_contain_text(["PERMISSION_DENIED", "GetKey"])
    page.get_by_text("Only refusals").click()
    expect(rows).to_have_count(1)
    page.reload()
    expect(rows).to_contain_text(["PERMISSION_DENIED"])
    expect(rows).to_have_count(1)


def test_a_new_key_needs_only_the_keyboard_and_gets_no_label_by_mistake(rig):
    page = rig.page
    at(page, "/keys")
    dialog = page.get_by_role("dialog")
    button = page.get_by_role("button", name="Create a key")
    button.evaluate("button => { button.click(); button.click() }")  # both before the dialog covers it
    page.get_by_label("Name", exact=True).first.wait_for()
    page.wait_for_timeout(500)
    expect(dialog).to_have_count(1)
    page.keyboard.press("Escape")
    expect(dialog).to_have_count(0)
    button.click()
    name = dialog.get_by_label("Name", exact=True)
    name.fill("typed")
    for labels, problem in (
        ("description = Card data", "including the white space"),
        ("a=1, b=2", "its own line"),
    ):
        dialog.get_by_label("Labels").fill(labels)
        name.press("Enter")
        expect(dialog.get_by_role("alert")).to_contain_text(problem)
    dialog.get_by_label("Labels").fill("description=Card data")
    name.press("Enter")
    page.wait_for_url("**/keys/typed")
    assert rig.alice.get_key("typed").labels == {"description": "Card data"}


def test_an_ambiguous_context_encrypts_nothing_but_decrypts(rig):
    page = rig.page
    rig.alice.create_key("spaced")
    ciphertext = rig.alice.encrypt("spaced", b"x", context={"tenant ": " acme"}).ciphertext
    at(page, "/keys/spaced")
    dialog = open_change(page, "Try an encryption spaced")
    page.get_by_label("Context").fill("tenant = acme")
    dialog.get_by_role("button", name="Encrypt", exact=True).click()
    expect(dialog).to_contain_text("--literal")
    page.get_by_label("Ciphertext").fill(base64.b64encode(ciphertext).decode())
    dialog.get_by_role("button", name="Decrypt").click()
    expect(dialog).to_contain_text("Decrypted with version 1")
    expect(dialog).to_contain_text("including the white space")


def test_a_page_sorts_numbers_and_returns_to_its_scroll_position(rig):
    page, alice = rig.page, rig.alice
    alice.create_key("counted")
    for calls in (1, 100, 9):
        for _ in range(calls):
            alice.encrypt("counted", b"x")
        alice.rotate_key("counted")
    at(page, "/keys/counted")
    page.get_by_role("columnheader", name="calls").click()
    rows = page.get_by_role("row").filter(has_text="CryptoService/Encrypt")
    expect(rows.locator("td:nth-child(4)")).to_have_text(["1", "9", "100"])
    page.get_by_text("A deny wins").wait_for()
    page.evaluate("scrollTo(0, 400)")
    page.reload()
    page.wait_for_function("scrollY === 400")
    at(page, "/cluster")
    page.go_back()
    page.wait_for_function("scrollY === 400")


def test_the_page_of_a_deleted_key_shows_nothing_of_its_old_state(rig):
    page = rig.page
    rig.alice.create_key("gone")
    rig.alice.stage_version("gone")
    at(page, "/keys/gone")
    expect(page.get_by_text("v1 active")).to_be_visible()
    dialog = open_change(page, "Validate version 2")
    rig.alice.erase_key("gone", grace=timedelta(0))
    expect(dialog).to_contain_text("This no longer holds")
    expect(page.get_by_text(re.compile("(v|Version )1:? active")).filter(visible=True)).to_have_count(0)
    expect(page.get_by_text("deleted").first).to_be_visible()


def test_texts_are_readable_in_dark_mode(rig):
    page = rig.page
    rig.alice.create_key("dark")
    page.emulate_media(color_scheme="dark")
    at(page, "/keys/dark")
    for name in ("Rotate dark", "Disable dark"):
        colour = page.get_by_role("button", name=name).evaluate("button => getComputedStyle(button).color")
        shares = [((int(part) / 255 + 0.055) / 1.055) ** 2.4 for part in re.findall(r"\d+", colour)]
        luminance = math.sumprod(shares, (0.2126, 0.7152, 0.0722))
        assert (luminance + 0.05) / (DARK_PAPER + 0.05) >= 4.5, name
    survey(page, "dark")
    page.emulate_media(color_scheme="light")


def test_every_column_of_audit_fits_the_window(rig):
    page = rig.page
    key = "a_long_name_" * 5 + "x"
    rig.alice.create_key(key)
    rig.alice.encrypt(key, b"x")
    at(page, "/audit")
    expect(page.get_by_role("cell", name=key).first).to_be_visible()
    survey(page, "audit")
    expect(page.get_by_role("columnheader", name="request")).to_be_in_viewport(ratio=1)


def test_an_altered_record_is_an_alarm(rig):
    page = rig.page
    rig.alice.create_key("altered")
    at(page, "/audit")
    page.get_by_role("button", name="Verify").click()
    expect(page.locator(".qk-good", has_text="are intact")).to_be_visible()
    path = min(rig.node.config.node.data_dir.rglob("calls-*.jsonl"))
    position = path.read_bytes().index(b"keys/altered")
    with path.open("r+b", buffering=0) as file:
        try:
            os.pwrite(file.fileno(), b"keys/ALTERED", position)
            page.get_by_role("button", name="Verify").click()
            expect(
                page.locator(".qk-bad", has_text="ALARM: the audit log is damaged at node-1")
            ).to_be_in_viewport()
            expect(page.locator("tr.qk-row-bad", has_text="BROKEN")).to_be_visible()
            survey(page, "altered")
        finally:
            os.pwrite(file.fileno(), b"keys/altered", position)
