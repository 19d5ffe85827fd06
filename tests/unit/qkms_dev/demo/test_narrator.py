"""The narrator prints every step with its result, and progress notes for long ones."""

import io
from collections.abc import Callable

import pytest
from rich.console import Console

from qkms_dev.cluster.waits import NotYet, wait_for
from qkms_dev.demo.narrator import Narrator


class Page(io.StringIO):
    """Output with a method to wait for text."""

    def wait_for(self, words: str) -> None:
        def probe() -> None:
            if words not in self.getvalue():
                raise NotYet(self.getvalue())

        wait_for(f"{words!r} to be printed", probe, 10)


def narrator(page: Page, *, terminal: bool = False) -> Narrator:
    return Narrator(Console(file=page, force_terminal=terminal, width=100, color_system=None), steps=2)


@pytest.fixture
def brief(monkeypatch: pytest.MonkeyPatch) -> None:
    """No step counts as long, however busy the machine is."""
    monkeypatch.setattr("qkms_dev.demo.narrator.FIRST_NOTE_S", 600.0)


@pytest.mark.usefixtures("brief")
def test_a_step_is_printed_with_its_result() -> None:
    page = Page()
    voice = narrator(page)
    with voice.step("create a key") as result:
        result("version 1\nof grade QKD+PQC")
    with voice.step("[rotate]") as result:
        result("version 2")
    assert page.getvalue().splitlines() == [
        "✓  1/2 create a key",
        "        version 1",
        "        of grade QKD+PQC",
        "✓  2/2 [rotate]",
        "        version 2",
    ]


@pytest.mark.usefixtures("brief")
def test_a_failed_step_is_marked_and_its_error_raised() -> None:
    page = Page()
    with pytest.raises(LookupError), narrator(page).step("find it"):
        raise LookupError("it is not there")
    assert page.getvalue().splitlines() == ["✗  1/2 find it", "        it is not there"]


@pytest.mark.parametrize("terminal", [False, True])
def test_a_long_step_shows_progress_notes(terminal: bool) -> None:
    page = Page()
    voice = narrator(page, terminal=terminal)
    with voice.step("wait"):
        voice.on_progress("for the root")
        page.wait_for("for the root")
        assert "✓" not in page.getvalue()
    page.wait_for("✓  1/2 wait")


def test_a_wait_reports_each_attempt() -> None:
    heard: list[str] = []
    looks = iter([NotYet("first"), NotYet("second"), None])

    def probe() -> str:
        outcome = next(looks)
        if outcome is not None:
            raise outcome
        return "there"

    on_progress: Callable[[str], None] = heard.append
    assert wait_for("it", probe, 10, on_progress=on_progress) == "there"
    assert heard == ["first", "second"]
