"""Every page of the console while nodes fail one by one. QKMS_SCREENSHOTS=FOLDER saves a picture of each."""

import re
from dataclasses import replace
from urllib.parse import urljoin

import pytest
from playwright.sync_api import expect

from qkms_client import Client, Rule, load_profile
from real_clusters import unhurried
from sdk_rigs.console_browser import at, open_browser, open_console, picture, survey

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.filterwarnings("ignore::DeprecationWarning")]
FILLED = {
    "/": "Root epoch 1 has grade",
    "/links": "key produced",
    "/keys": "QKD+PQC",
    "/keys/payments": "Version 1: active",
    "/access": "policies/auditors",
    "/audit": "CryptoService/Encrypt",
    "/cluster": "There is no recovery key. Create",
}
"""What each page can show only after a node has responded."""


def visit_all(page, day, on_top, contents=FILLED):
    for path, content in contents.items():
        at(page, path)
        banner = page.get_by_role("region", name="verdict")
        for text in on_top:
            expect(banner.get_by_text(text).first).to_be_in_viewport()
        if content == FILLED["/audit"]:  # the console's own calls may fill the first page
            page.get_by_label("Principal").fill("*/service/payments")
            page.get_by_role("button", name="Search").click()
        expect(page.get_by_text(content).first).to_be_visible()
        survey(page, f"{day}{path.replace('/', '-')}")


def test_every_page_works_while_nodes_fail(make_world):
    overrides = {"node": {"raft": {**unhurried.RAFT, "barrier_timeout_ms": 5_000}, "qkd": unhurried.QKD}}
    with make_world(overrides=overrides) as world, open_browser() as browser:
        cluster = world.cluster
        world.observer.wait_root(1)
        world.lead("node-2")
        world.operator.create_policy("auditors", [Rule(("audit.query",))])
        world.operator.create_role(
            "auditors", principals=["spiffe://qkms.dev/user/*"], policies=["policies/auditors"]
        )
        world.payments.create_key("payments")
        with Client(
            replace(
                world.payments.profile, endpoints={"node-3": cluster.network.rpc("node-3")}, pin_endpoints=True
            )
        ) as near:
            near.encrypt("payments", b"x")
        cluster.kme_admin.cut("kme-1", "kme-2")
        cluster.kme_admin.set_faults("kme-1", "kme-3", intercept_resend=1.0)
        cluster.member("node-1").kill()

        # The console must find the other members by itself.
        profile = cluster.layout.profile.with_name("one-node.toml")
        profile.write_text(re.sub(r"(?m)^(node-[12]|pin_endpoints) = .*$", "", cluster.layout.profile.read_text()))
        assert list(load_profile(profile).endpoints) == ["node-3"]
        with open_console(browser, profile) as page:
            visit_all(
                page,
                "down",
                (
                    "writes work, except in site kme-1; the cluster can take 0",
                    "node-1 is down",
                    "link node-1 - node-2",
                ),
            )
            at(page, "/")
            for number in (1, 2, 3):
                expect(
                    page.locator(".qk-wide g", has_text=f"node-{number} ").filter(has_text=f"KME: kme-{number}")
                ).to_be_visible()
            expect(page.locator(".qk-wide text", has_text="QBER_HIGH")).to_be_visible()
            survey(page, "tapped")
            expect(page.get_by_text(re.compile("cluster .+ · spiffe://"))).to_be_in_viewport()
            expect(page.locator(".qk-verdict.qk-bad")).to_contain_text("ALARM: a QKD link or its KME is down")
            at(page, "/cluster")
            expect(page.locator("tr.qk-row-bad")).to_have_text([re.compile("^node-1")])
            cells = page.locator("tr.qk-row-bad td")
            expect(cells.nth(3)).to_have_text("not responding")
            expect(cells.nth(4)).to_have_text("")  # how far it is behind is unknown
            at(page, "/audit")
            expect(page.get_by_text("Records of node-1 are missing")).to_be_visible()

            cluster.member("node-2").pause()  # it accepts connections, but never responds
            visit_all(page, "no-quorum", ("writes have stopped", "Start the missing voters", "node-1 is down"))
            at(page, "/")
            expect(page.locator(".qk-wide text", has_text="unknown, last DOWN")).to_be_visible()
            at(page, "/keys/payments")
            page.get_by_role("button", name="Rotate payments").click()
            expect(page.get_by_role("dialog").get_by_text("Writes have stopped")).to_be_visible()
            audit = page.context.new_page()
            audit.goto(urljoin(page.url, "/audit"))
            expect(audit.get_by_text("Records of node-2 are missing")).to_be_visible()

            cluster.member("node-2").resume()
            expect(page.get_by_text("writes work")).to_be_visible()
            page.get_by_role("dialog").get_by_role("button", name="Rotate").click()
            expect(page.get_by_text("Version 2: active")).to_be_visible()
            expect(audit.get_by_text("Records of node-2 are missing")).to_have_count(0)
            expect(audit.get_by_text("Records of node-1 are missing")).to_be_visible()
            audit.close()

            at(page, "/")
            cluster.member("node-2").kill()
            expect(page.get_by_text("1 of 3 voters can vote")).to_be_visible()
            expect(page.locator(".qk-wide text", has_text="unknown, last DOWN")).to_be_visible()
            picture(page, "console-no-quorum")

        cluster.member("node-3").kill()
        with open_console(browser, cluster.layout.profile) as page:
            waiting = re.compile("Waiting for the cluster|Unknown until|UNAVAILABLE")
            visit_all(page, "nobody", ("no node gives its status",), dict.fromkeys(FILLED, waiting))
