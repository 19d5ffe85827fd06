"""`qkms console` in a real browser.

With QKMS_PICTURES=FOLDER, as in `make pictures`, the tests save the pictures of the docs.
"""

import base64
import re
from datetime import UTC, datetime, timedelta

import pytest
from cryptography.hazmat.primitives.serialization import load_pem_public_key
from playwright.sync_api import expect

from qkms_client import Rule
from qkms_client.errors import KeyNotFound
from qkms_dev.cluster.waits import NotYet, wait_for
from sdk_rigs.console_browser import WINDOW, at, open_browser, open_console, picture

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.filterwarnings("ignore::DeprecationWarning")]
EVIL = "<img src=x onerror=\"document.title='owned'\">"


@pytest.fixture(scope="module")
def session(lasting):
    with open_browser() as browser, open_console(browser, lasting.cluster.layout.profile) as opened:
        yield opened


@pytest.fixture
def page(session, healthy):
    at(session, "/")
    return session


def test_the_map_shows_nodes_links_and_what_the_root_rests_on(page, healthy):
    for node in healthy.nodes:
        expect(page.locator(".qk-wide tspan", has_text=node)).to_be_visible()
    expect(page.locator(".qk-wide text", has_text="QBER").first).to_be_visible()
    # One for each node that had registered when the epoch was made: all of them, unless one started late.
    keys = len(healthy.operator.status().root.qkd_key_ids)
    assert keys
    expect(page.get_by_text(f"rests on {keys} QKD key")).to_be_visible()
    expect(page.get_by_role("cell", name="(measured)").first).to_be_visible()
    expect(page.locator(".qk-wide text", has_text="under QKD").first).to_be_visible()
    picture(page, "console-map")


def test_a_key_is_found_and_rotated_after_its_effect_was_shown(page, healthy, new_key_id):
    key = new_key_id()
    healthy.payments.create_key(key, labels={"team": "billing"})
    page.get_by_role("link", name="Keys", exact=True).click()
    page.get_by_label("Name begins with").fill(key)
    grade = healthy.payments.list_versions(key)[0].grade
    expect(page.get_by_role("row").filter(has_text="team=billing").first).to_contain_text(str(grade))
    page.get_by_role("link", name=key, exact=True).click()
    expect(page.get_by_text("open: not protected")).to_be_visible()
    rotate = page.get_by_role("button", name=f"Rotate {key}")
    rotate.focus()
    page.keyboard.press("Enter")
    expect(page.get_by_text("A new version is created, and is used for encryption")).to_be_visible()
    picture(page, "console-rotate")
    page.get_by_role("dialog").get_by_role("button", name="Rotate", exact=True).click()
    expect(page.get_by_text("Version 2: active")).to_be_visible()
    healthy.payments.rotate_key(key)
    expect(page.get_by_text("Version 3: active")).to_be_visible()
    assert [one.version for one in healthy.payments.list_versions(key)] == [1, 2, 3]


def test_text_of_others_is_never_markup(page, healthy):
    healthy.operator.create_policy("shown", [Rule(("keys.get",), keys=("*",))], description=EVIL)
    healthy.operator.create_role("shown", principals=[EVIL], policies=["policies/shown"])
    try:
        at(page, "/access")
        expect(page.get_by_text(EVIL)).to_have_count(2)
        assert page.title() == "qkms console"
        page.get_by_label("Principal").fill(healthy.payments.principal)
        page.get_by_role("button", name="Explain").click()
        expect(page.get_by_text("Allowed: ")).to_be_visible()
    finally:
        healthy.operator.delete_role("shown")
        healthy.operator.delete_policy("shown")


def test_access_shows_the_rules_of_node_toml(page, healthy):
    at(page, "/access")
    expect(page.get_by_text("Rules in node.toml of node-1, node-2, node-3")).to_be_visible()
    services = page.get_by_role("row").filter(has_text="spiffe://qkms.dev/service/payments")
    expect(
        services.filter(has_text=re.compile(r"configuration/rules/\d.*allow .*crypto\.\*")).first
    ).to_be_visible()
    expect(page.get_by_role("row").filter(has_text="access.admin")).to_be_visible()
    expect(page.get_by_text("unless a rule denies it: auth.login")).to_be_visible()
    assert healthy.payments.status().configured_access is None  # it may not list policies


def test_links_audit_and_members_are_shown(page, healthy):
    at(page, "/links")
    page.get_by_role("link", name="node-2 - node-3").click()
    expect(page.get_by_role("heading", name="node-2 - node-3")).to_be_visible()
    expect(page.get_by_text("key produced")).to_be_visible()
    picture(page, "console-links")
    before = page.locator(".nicegui-echart text").all_text_contents()
    page.get_by_role("button", name="24 h").click()
    expect(page.locator(".nicegui-echart text", has_text=re.compile(r"^\d\d:00$")).nth(3)).to_be_visible()
    assert page.locator(".nicegui-echart text").all_text_contents() != before
    page.reload()
    expect(page.get_by_role("heading", name="node-2 - node-3")).to_be_visible()
    expect(page.get_by_role("button", name="24 h")).to_have_attribute("aria-pressed", "true")
    at(page, "/audit")
    page.get_by_role("button", name="Verify").click()
    expect(page.get_by_text("The logs of node-1, node-2, node-3 are intact.")).to_be_visible()
    at(page, "/cluster")
    expect(page.get_by_text("voter").first).to_be_visible()


def create_key(page, key, algorithm):
    at(page, "/keys")
    page.get_by_role("button", name="Create a key").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Name", exact=True).fill("no spaces!")
    dialog.get_by_role("button", name="Create").click()
    expect(dialog.get_by_role("alert")).to_contain_text("INVALID")
    dialog.get_by_label("Name", exact=True).fill(key)
    dialog.get_by_label("Labels").fill("owner=billing")
    dialog.get_by_label("Days between rotations").fill("30")
    dialog.get_by_role("combobox").first.click()
    page.get_by_role("option", name=algorithm).click()
    dialog.get_by_role("button", name="Create").click()
    expect(page.get_by_text("Version 1: active")).to_be_visible()


def test_a_new_key_encrypts_what_a_service_decrypts(page, healthy, new_key_id):
    create_key(page, key := new_key_id(), "AES_256_GCM")
    assert healthy.payments.get_key(key).rotation_period == timedelta(days=30)
    assert healthy.payments.get_key(key).labels == {"owner": "billing"}
    page.get_by_role("button", name="Try an encryption").click()
    page.get_by_label("Plaintext").fill("grüß dich")
    page.get_by_label("Context").fill("tenant=7")
    page.get_by_role("button", name="Encrypt", exact=True).click()
    expect(page.get_by_text("Encrypted with version 1")).to_be_visible()
    ciphertext = base64.b64decode(page.get_by_label("Ciphertext").input_value())
    assert healthy.payments.decrypt(key, ciphertext, context={"tenant": "7"}).plaintext == "grüß dich".encode()
    healthy.payments.rotate_key(key)
    expect(page.get_by_text("Version 2: active")).to_be_visible()  # and the dialog stays open
    page.get_by_role("button", name="Decrypt").click()
    expect(page.get_by_text("Decrypted with version 1:")).to_be_visible()
    expect(page.locator(".qk-verbatim")).to_have_text("grüß dich")
    page.get_by_label("Context").fill("tenant=8")
    page.get_by_role("button", name="Decrypt").click()
    expect(page.get_by_text("CIPHERTEXT_REJECTED")).to_be_visible()


def test_the_copied_public_key_verifies_a_signature(page, healthy, new_key_id):
    create_key(page, key := new_key_id(), "ED25519")
    page.get_by_role("button", name="Public key of version 1").click()
    page.get_by_role("button", name="Copy").click()
    expect(page.get_by_text("Copied.")).to_be_visible()
    public = load_pem_public_key(page.evaluate("navigator.clipboard.readText()").encode())
    public.verify(healthy.payments.sign(key, b"release").signature, b"release")


def test_audit_starts_with_the_newest_records_and_pages_through_them(page, healthy, new_key_id):
    key = new_key_id()
    healthy.payments.create_key(key)
    for _ in range(30):
        healthy.payments.encrypt(key, b"x")
    healthy.payments.rotate_key(key)
    at(page, "/audit")
    page.get_by_label("Principal").fill("*/service/payments")  # the console may read the key too
    page.get_by_label("Resource").fill(key)
    page.get_by_role("button", name="Search").click()
    rows = page.get_by_role("row")
    expect(rows.filter(has_text=f"keys/{key}")).to_have_count(25)
    expect(rows.nth(1)).to_contain_text("RotateKey")
    page.get_by_role("button", name="Older").click()
    expect(page.get_by_text(re.compile("Records 26 to .* No older records"))).to_be_visible()
    expect(rows.last).to_contain_text("CreateKey")
    oldest = rows.all_inner_texts()
    healthy.payments.get_key(key)  # a new record must not shift the page
    page.reload()
    expect(page.get_by_text(re.compile("Records 26 to .* No older records"))).to_be_visible()
    expect(rows).to_have_text(oldest, use_inner_text=True)
    page.get_by_role("button", name="Newer").click()
    expect(rows.nth(1)).to_contain_text("RotateKey")
    page.get_by_text("any time").click()
    page.get_by_role("option", name="until").click()
    for hours, found in ((-1, "No records found."), (1, "Records 1 to 25")):
        page.get_by_label("Until (UTC)", exact=True).fill(
            f"{datetime.now(UTC) + timedelta(hours=hours):%Y-%m-%dT%H:%M}"
        )
        page.get_by_role("button", name="Search").click()
        expect(page.get_by_text(found)).to_be_visible()


def test_errors_of_callers_show_in_the_rates(page, healthy):
    at(page, "/cluster")
    refused = page.get_by_role("table").last.locator("td:nth-child(3)", has_text=re.compile("[1-9]"))

    def is_shown():
        with pytest.raises(KeyNotFound):
            healthy.payments.get_key("absent")
        if not refused.count():
            raise NotYet("no refusals are shown")

    expect(page.get_by_text("all requests")).to_be_visible()
    wait_for("the rate of refusals", is_shown, 20)


def test_polling_works_for_the_console_alone(page):
    """The fallback of a browser without WebSockets."""
    handshake = "/_nicegui_ws/socket.io/?EIO=4&transport=polling"
    status = page.evaluate(
        """async path => {
            const sid = JSON.parse((await (await fetch(path)).text()).slice(1)).sid;
            return (await fetch(`${path}&sid=${sid}`, {method: "POST", body: "1"})).status;
        }""",
        handshake,
    )
    assert status == 200
    url = page.url.rstrip("/") + handshake
    assert page.request.get(url, headers={"origin": "http://127.0.0.1:1"}).status == 403


@pytest.mark.parametrize(
    ("path", "last"),
    {
        "/": "Root epoch",
        "/links": "node-2 - node-3",
        "/keys": re.compile(r"^\d+ keys?$|search for the others"),
        "/access": "Explain",
        "/audit": "newest first",
        "/cluster": "voter",
    }.items(),
)
def test_pages_fit_on_a_phone(page, path, last):
    page.set_viewport_size({"width": 390, "height": 800})
    try:
        at(page, path)
        expect(page.get_by_text(last).first).to_be_visible()
        assert page.evaluate("document.documentElement.scrollWidth <= window.innerWidth")
        if path == "/":
            label = page.locator(".qk-narrow text", has_text="QBER").first
            assert label.bounding_box()["height"] >= 11
    finally:
        page.set_viewport_size(WINDOW)
