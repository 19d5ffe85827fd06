"""`qkms console` in Chromium. With QKMS_PICTURES=FOLDER, as in `make pictures`, `picture` saves screenshots."""

import os
import shutil
import subprocess
import sys
import tempfile
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urljoin

import pytest
from playwright.sync_api import expect, sync_playwright

from qkms_dev.cluster.waits import patient

WINDOW = {"width": 1280, "height": 800}
NARROW = {"width": 420, "height": 800}
QUIET = (
    *("--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking"),
    *("--disable-component-update", "--disable-sync"),
)


@contextmanager
def open_browser():
    found = shutil.which("chromium")
    if found is None:
        pytest.skip("chromium is not installed: run `make test-tools` as root")
    alone = ("--no-sandbox",) if os.geteuid() == 0 else ()
    with sync_playwright() as playwright:
        started = playwright.chromium.launch(executable_path=found, args=[*QUIET, *alone])
        yield started
        started.close()


@contextmanager
def run_console(profile):
    """Yields the process of a new console, and its link. Fails if the console logs an exception."""
    command = [Path(sys.executable).with_name("qkms"), "--profile", profile, "console", "--no-open"]
    with (
        tempfile.TemporaryFile("w+") as log,
        subprocess.Popen(command, stdout=subprocess.PIPE, stderr=log, text=True) as console,
    ):
        try:
            yield console, console.stdout.readline().strip()
        finally:
            console.terminate()
            log.seek(0)
            logged = log.read()
            assert "Traceback" not in logged, logged


@contextmanager
def open_page(browser, link):
    with browser.new_context(viewport=WINDOW, permissions=["clipboard-read", "clipboard-write"]) as context:
        context.set_default_timeout(1000 * patient(20))
        expect.set_options(timeout=1000 * patient(20))
        page = context.new_page()
        page.goto(link)
        yield page


@contextmanager
def open_console(browser, profile):
    """Yields a page that has opened the link of a new console."""
    with run_console(profile) as (_, link), open_page(browser, link) as page:
        yield page


def at(page, path):
    """Opens a page of the console, and waits until it reacts to input."""
    assert page.goto(urljoin(page.url, path)).status == 200
    page.wait_for_function("window.did_handshake")


def picture(page, name):
    if folder := os.environ.get("QKMS_PICTURES"):
        page.screenshot(path=Path(folder) / f"{name}.png", animations="disabled")


def survey(page, name):
    """With QKMS_SCREENSHOTS=FOLDER, saves the whole page in a wide and in a narrow window."""
    if folder := os.environ.get("QKMS_SCREENSHOTS"):
        for suffix, size in (("narrow", NARROW), ("wide", WINDOW)):
            page.set_viewport_size(size)
            page.wait_for_timeout(300)
            page.screenshot(path=Path(folder) / f"{name}-{suffix}.png", animations="disabled", full_page=True)
