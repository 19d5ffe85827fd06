"""The console's dialogs wait for a second person, in a real browser."""

import asyncio

import pytest
from playwright.sync_api import expect

from one_node.local_node import ALICE, local_node
from one_node.two_people import APPROVERS, CAROL, DAVE, write_profile
from qkms_client import Client
from sdk_rigs.console_browser import at, open_browser, open_console

pytestmark = [pytest.mark.node, pytest.mark.slow, pytest.mark.filterwarnings("ignore::DeprecationWarning")]


async def test_a_dialog_finishes_once_it_is_approved(tmp_path):
    async with local_node(tmp_path, approvers=APPROVERS) as node:
        await node.node.wait_root()
        await asyncio.to_thread(use_console, node, write_profile(tmp_path / "profile.toml", node, CAROL))


def use_console(node, profile):
    with (
        Client(node.profile(ALICE)) as service,
        Client(node.profile(DAVE)) as dave,
        open_browser() as browser,
        open_console(browser, profile) as page,
    ):
        service.create_key("k")
        at(page, "/keys/k")
        dialog = page.get_by_role("dialog")

        def ask(opener, button):
            page.get_by_role("button", name=opener).click()
            dialog.get_by_role("button", name=button, exact=True).click()
            return dialog.get_by_text("qkms approve").inner_text().split()[-1]

        def cancel():
            dialog.get_by_role("button", name="Cancel").click()
            expect(dialog).to_have_count(0)

        abandoned = ask("Stage k", "Stage")
        cancel()
        dave.approve(ask("Rotate k", "Rotate"), refuse=True)
        expect(dialog).to_contain_text("dave has refused")
        cancel()
        dave.approve(abandoned)

        dave.approve(ask("Rotate k", "Rotate"))
        expect(page.get_by_text("Version 2: active")).to_be_visible()
        dave.approve(ask("Try an encryption", "Encrypt"))
        expect(dialog).to_contain_text("Encrypted with version 2")
        assert [each.version for each in service.list_versions("k")] == [1, 2]
