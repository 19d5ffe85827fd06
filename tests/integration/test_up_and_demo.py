"""The two commands that newcomers run, `qkms-chaos up` and `qkms-chaos demo`, as real processes."""

import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from basics.processes import at_work_on
from qkms_client import Client, load_profile
from qkms_client.errors import PermissionDenied
from qkms_dev.cluster.layout import Layout, open_layout
from qkms_dev.cluster.observe import Observer
from qkms_dev.cluster.waits import NotYet, patient, wait_for
from qkms_dev.demo.steps import STEPS
from runbooks.walkthrough import require_shown

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

UP_S = 90.0
STOP_S = patient(30.0)


def members_running(folder: Path) -> list[str]:
    """Command lines of members whose configuration is in this folder."""
    return [command for command in at_work_on(folder) if "serve" in command]


def wait_none_running(folder: Path) -> None:
    def probe() -> None:
        if left := members_running(folder):
            raise NotYet(f"{len(left)} run: {left[0]}")

    wait_for("every process to be gone", probe, 15)


@contextmanager
def up(folder: Path, output: Path, *program: str) -> Iterator[subprocess.Popen[bytes]]:
    command = [*(program or (sys.executable, "-m", "qkms_chaos", "up")), "--dir", str(folder)]
    with output.open("wb") as file, subprocess.Popen(command, stdout=file, stderr=file) as driver:
        try:
            yield driver
        finally:
            driver.kill()


def wait_words(output: Path, driver: subprocess.Popen[bytes], *words: str) -> str:
    def probe() -> str:
        text = output.read_text()
        if driver.poll() is not None and not all(word in text for word in words):
            raise AssertionError(f"it ended with code {driver.returncode}: {text}")
        if not all(word in text for word in words):
            raise NotYet(text[-500:])
        return text

    return wait_for(f"{words} to be printed", probe, UP_S)


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A cluster's folder. This process chose its ports, and so keeps them from other tests while nothing runs."""
    return open_layout(tmp_path_factory.mktemp("up") / "cluster").folder


def client_of(folder: Path) -> Client:
    layout: Layout = open_layout(folder)
    return Client(replace(load_profile(layout.service_profile("payments")), timeout_s=patient(15)))


def state_of(folder: Path) -> tuple[int, list[object]]:
    """Revision, root and keys on which all nodes agree.

    Omits the digest, since nodes also write on their own, as for the audit.
    """
    layout = open_layout(folder)
    with Client.from_profile(layout.profile) as operator:
        observer = Observer(operator, layout.nodes)
        observer.wait_root(1)
        agreed = observer.wait_agreement()
        assert agreed.root is not None
        # The last node may confirm the epoch after its activation.
        root = replace(agreed.root, confirmed_by=())
        with client_of(folder) as client:
            keys = list(client.list_keys())
            versions = [version for key in keys for version in client.list_versions(key)]
        return agreed.revision, [root, agreed.key_count, keys, versions]


def test_up_reports_its_state_stops_on_sigterm_and_resumes(folder: Path, tmp_path: Path) -> None:
    first = tmp_path / "first.txt"
    second = tmp_path / "second.txt"
    with up(folder, first) as driver:
        # The epoch need not be the first: one is aborted if a KME's answer with a key comes too late.
        wait_words(first, driver, "leader in term", " active, grade QKD+PQC", "link node-1 - node-2: up")
        with client_of(folder) as client:
            client.create_key("orders")
            sealed = client.encrypt("orders", b"attack at dawn").ciphertext
        revision, held = state_of(folder)
        driver.send_signal(signal.SIGTERM)
        assert driver.wait(STOP_S) == 0
    assert "All processes are stopped" in first.read_text()
    assert members_running(folder) == []

    with up(folder, second) as driver:
        wait_words(second, driver, "Resuming the cluster", " active, grade QKD+PQC")
        later, found = state_of(folder)
        assert later >= revision
        assert found == held
        with client_of(folder) as client:
            assert client.decrypt("orders", sealed).plaintext == b"attack at dawn"
        os.kill(driver.pid, signal.SIGINT)
        assert driver.wait(STOP_S) == 0
    assert members_running(folder) == []


def test_the_example_service_runs_on_a_laptop_and_in_ci(tmp_path: Path) -> None:
    shop = shutil.copytree(Path(__file__).parents[2] / "examples/shop", tmp_path / "service")
    layout = open_layout(tmp_path / "cluster", 1)
    programs = Path(sys.executable).parent
    variables = os.environ | {"PATH": f"{programs}:{os.environ['PATH']}", "QKMS_PROFILE": str(layout.profile)}
    run = partial(subprocess.run, cwd=tmp_path, env=variables, capture_output=True, text=True)
    dev = (str(programs / "qkms"), "dev", "--setup", str(shop / "setup.toml"))
    with up(layout.folder, tmp_path / "dev.txt", *dev) as driver:
        wait_words(tmp_path / "dev.txt", driver, "3 records changed", "profiles/shop.toml", "login:")
        run(["qkms", "cert", "issue", "service", "shop", "--ca", layout.pki], check=True)
        for profile in (layout.service_profile("shop"), tmp_path / "shop/profile.toml"):
            with Client.from_profile(profile) as kms:
                assert kms.encrypt("shop.cards", b"4111", context={"customer": "ada"}, timeout=patient(15))
                with pytest.raises(PermissionDenied):
                    kms.disable_key("shop.cards")
        done = run([shop / "ci.sh"])
        assert done.returncode == 0, done.stdout + done.stderr
        assert "3 passed" in done.stdout
        assert done.stdout.endswith("Nothing differs.\n")
        driver.send_signal(signal.SIGTERM)
        assert driver.wait(STOP_S) == 0


def test_a_second_up_in_the_same_folder_is_refused(folder: Path, tmp_path: Path) -> None:
    with up(folder, tmp_path / "one.txt") as driver:
        wait_words(tmp_path / "one.txt", driver, "Starting the nodes".lower())
        with up(folder, tmp_path / "two.txt") as intruder:
            assert intruder.wait() == 1
        assert "is in use by process" in (tmp_path / "two.txt").read_text()
        assert len(members_running(folder)) >= 3
        # No process remains after the driver is killed by force.
        driver.kill()
        driver.wait()
    wait_none_running(folder)


def test_every_step_of_the_demo_succeeds_and_nothing_is_left_behind(tmp_path: Path) -> None:
    page = tmp_path / "demo.html"
    done = subprocess.run(
        [sys.executable, "-m", "qkms_chaos", "demo", "--page", page],
        capture_output=True,
        text=True,
        check=False,
        env={**os.environ, "TMPDIR": str(tmp_path)},
    )
    assert done.returncode == 0, done.stdout + done.stderr
    ticked = re.findall(r"^✓ +\d+/\d+ (.*?)(?: \([\d.]+ s\))?$", done.stdout, re.MULTILINE)
    assert ticked[1:-1] == [title for title, _ in STEPS]
    assert "Every step succeeded." in done.stdout
    assert "every certificate is post-quantum: ML-DSA-65" in done.stdout
    assert "replayed=True" in done.stdout
    require_shown("../README.md", "On a bad day", re.sub(r" \([\d.]+ s\)", "", done.stdout))
    assert page.read_text().count("cut, then healed") == 2
    assert list(tmp_path.iterdir()) == [page]
    assert members_running(tmp_path) == []
