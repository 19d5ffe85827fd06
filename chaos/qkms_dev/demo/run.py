"""Runs the tour: starts a fresh cluster in a temporary folder, runs every step, and stops everything."""

import shutil
import tempfile
from importlib.metadata import version
from pathlib import Path

from rich.console import Console

from qkms.pki.algorithms import ML_DSA
from qkms_dev.cluster.driver import Cluster
from qkms_dev.cluster.layout import open_layout
from qkms_dev.cluster.world import world_of
from qkms_dev.demo.narrator import Narrator
from qkms_dev.demo.page import page
from qkms_dev.demo.steps import SETTINGS, STEPS, Tour, expect
from qkms_dev.demo.watching import Record, Step, watched

START = "start three KMEs and three nodes"
STOP = "stop every process"


def demo(console: Console, result: Path) -> None:
    """Runs the tour, and writes a page about it to `result`.

    If a step fails, prints the folder with the logs and raises the step's error.
    """
    record = Record()
    folder = Path(tempfile.mkdtemp(prefix="qkms-demo-"))
    console.print(f"A fresh cluster in {folder}\n", highlight=False)
    try:
        with Cluster(open_layout(folder), overrides=SETTINGS, algorithm=ML_DSA) as cluster:
            _tour(console, cluster, record)
    except BaseException:
        console.print(
            f"\nAll processes are stopped. Their logs: {folder / 'logs'}", highlight=False, soft_wrap=True
        )
        raise
    finally:
        _write(record, result)
    shutil.rmtree(folder)
    console.print(f"\n[bold green]Every step succeeded.[/] Open [bold]{result}[/] to see what happened.")


def _write(record: Record, result: Path) -> None:
    result.parent.mkdir(parents=True, exist_ok=True)
    result.write_text(page(record, version("qkms")))


def _tour(console: Console, cluster: Cluster, record: Record) -> None:
    def noted(title: str, result: str, took_s: float, succeeded: bool) -> None:
        now_s = record.now_s()
        record.steps.append(Step(title, result, now_s - took_s, now_s, succeeded))

    narrator = Narrator(console, len(STEPS) + 2, noted)
    with narrator.step(START) as result:
        cluster.start(narrator.on_progress)
        result(
            f"{', '.join((*cluster.kmes, *cluster.nodes))}, with mutual TLS between all of them\n"
            f"every certificate is post-quantum: {cluster.algorithm.upper()}"
        )
    with world_of(cluster, narrator.on_progress) as world, watched(world, record):
        tour = Tour(world, narrator.on_progress)
        for title, action in STEPS:
            with narrator.step(title) as result:
                result(action(tour))
    with narrator.step(STOP) as result:
        codes = cluster.stop()
        expect(set(codes.values()) == {0}, f"every process exits with code 0: {codes}")
        result(f"{', '.join(codes)}: exit code 0")
