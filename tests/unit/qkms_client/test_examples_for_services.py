"""The code in the SDK guide and in the page on testing works as they say."""

import re
from collections.abc import Iterator
from pathlib import Path
from runpy import run_path
from typing import Any

import pytest

from qkms_client import Client
from qkms_client.errors import CiphertextRejected, InvalidField, PlaintextTooLarge, QkmsError, RateLimited
from qkms_client.testing import MemoryServer
from qkms_dev.cluster.waits import patient
from runbooks.walkthrough import require_shown

pytestmark = pytest.mark.node

PAGES = [Path(__file__).parents[3] / "docs/develop" / name for name in ("sdk.md", "testing.md")]


@pytest.fixture(scope="module")
def page(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Any]:
    """The names that the pages' code defines."""
    text = "".join(path.read_text() for path in PAGES)
    blocks = re.findall(r"^```python\n(.*?)^```", text, re.DOTALL | re.MULTILINE)
    service = tmp_path_factory.mktemp("service") / "service.py"
    service.write_text("\n".join(blocks))
    return run_path(str(service))


@pytest.fixture(scope="module")
def kms() -> Iterator[Client]:
    with MemoryServer(timeout_s=patient(15)) as server, server.client("shop") as client:
        yield client


def test_the_first_program_prints_what_the_page_shows(page, monkeypatch, capsys) -> None:
    with MemoryServer(timeout_s=patient(15)) as server:
        client = server.client("shop")
        monkeypatch.setattr(Client, "from_profile", lambda: client)
        page["main"]()
    require_shown("develop/sdk.md", "Connect", capsys.readouterr().out)


def test_an_error_becomes_an_http_response(
    page: dict[str, Any], kms: Client, caplog: pytest.LogCaptureFixture
) -> None:
    with pytest.raises(QkmsError) as caught:
        kms.encrypt("no-such-key", b"")
    assert page["to_response"](caught.value) == (404, {}, "NOT_FOUND")
    assert "KEY_NOT_FOUND" in caplog.text
    late = RateLimited("too many", retry_after=0.2)
    assert page["to_response"](late) == (429, {"Retry-After": "1"}, "LIMITED")


def test_a_key_refuses_a_context_without_the_tenant(page: dict[str, Any], kms: Client) -> None:
    page["create_cards"](kms)
    with pytest.raises(InvalidField, match="lacks 'tenant'"):
        kms.encrypt("cards", b"4111")
    assert kms.encrypt("cards", b"4111", context={"tenant": "acme"}).version == 1
    with pytest.raises(CiphertextRejected) as caught:
        page["decrypt_card"](kms, "other", page["encrypt_card"](kms, "acme", b"4111"))
    require_shown("develop/sdk.md", "Encrypt with a context", str(caught.value))


def test_a_batch_returns_an_error_for_the_failed_item_only(page: dict[str, Any]) -> None:
    with MemoryServer(timeout_s=patient(15)) as server, server.client("shop") as kms:
        page["create_cards"](kms)
        ciphertext, error = page["encrypt_cards"](kms, "acme", [b"4111", bytes(65_537)])
        assert page["decrypt_card"](kms, "acme", ciphertext) == b"4111"
        assert isinstance(error, PlaintextTooLarge)


async def test_a_bulk_job_goes_on_after_an_error(page: dict[str, Any]) -> None:
    names = [f"key-{number}" for number in range(40)]
    with MemoryServer(timeout_s=patient(15)) as server:
        async with server.async_client("shop") as kms:
            await kms.create_key(names[0])
            assert list(await page["create_keys"](kms, names)) == names[:1]
            assert (await kms.get_key(names[-1])).primary_version == 1


@pytest.mark.parametrize("name", re.findall(r"^def (test_\w+)", PAGES[1].read_text(), re.MULTILINE))
def test_the_example_of_a_test_passes(page: dict[str, Any], name: str, monkeypatch) -> None:
    monkeypatch.chdir(Path(__file__).parents[3])
    page[name]()
