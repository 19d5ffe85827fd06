"""Answers of real KMEs: numbers as ids, null, -1, endless numbers, and their own words for an empty store."""

import base64
import json
import math
from typing import Any

import pytest

from qkms_qkd.errors import LinkError
from qkms_qkd.etsi014.reading import MAX_COUNT, read_drawn, read_keys, read_status
from qkms_qkd.http.responses import HttpResponse, refusal
from qkms_qkd.link import LinkStatus
from qkms_qkd.skip.reading import read_new_key
from qkms_qkd.skip.reading import read_status as read_capabilities

ENDLESS = 10**400


def answer(body: object, status: int = 200, kind: str = "application/json") -> HttpResponse:
    raw = body.encode() if isinstance(body, str) else json.dumps(body).encode()
    return HttpResponse(status, kind, raw)


def status(**told: object) -> LinkStatus:
    return read_status("kme-x", "node-2", answer({"key_size": 256, "stored_key_count": 3, **told}))


def test_ids_can_be_numbers() -> None:
    told = status(source_KME_ID=1, target_KME_ID=2, master_SAE_ID=3)
    assert (told.source_kme, told.target_kme) == ("1", "2")
    key = {"key_ID": 17, "key": base64.b64encode(bytes(32)).decode()}
    assert read_keys("kme-x", answer({"keys": [key]}), 256)[0].key_id == "17"


@pytest.mark.parametrize("odd", [None, [], {}, True, "", "a\nb", "k" * 200, ENDLESS, 1.5])
def test_an_unprintable_id_is_ignored(odd: object) -> None:
    told = status(source_KME_ID=odd, target_KME_ID=odd)
    assert (told.source_kme, told.target_kme) in {("kme-x", ""), ("True", "True")}


def test_null_values_count_as_not_reported() -> None:
    everything = ("key_size", "stored_key_count", "max_key_count", "max_key_per_request", "status_extension")
    told = status(**dict.fromkeys(everything))
    assert (told.key_size, told.stored_key_count, told.max_key_count, told.max_key_per_request) == (
        256,
        None,
        None,
        1,
    )


def test_negative_counts_and_qbers_are_ignored() -> None:
    told = status(stored_key_count=-1, max_key_count=-1, status_extension={"qber": -1})
    assert (told.stored_key_count, told.max_key_count, told.qber) == (None, None, None)


def test_numbers_of_any_length_are_bounded() -> None:
    names = ("key_size", "stored_key_count", "max_key_count", "max_key_per_request")
    told = status(**dict.fromkeys(names, ENDLESS), status_extension={"qber": ENDLESS, "skr_bps": -ENDLESS})
    counts = {told.key_size, told.stored_key_count, told.max_key_count, told.max_key_per_request}
    assert counts == {MAX_COUNT}
    assert (told.qber, told.skr_bps) == (math.inf, None)
    key = {"key_ID": "a", "key": base64.b64encode(bytes(32)).decode(), "key_extension": {"age_s": ENDLESS}}
    assert read_keys("kme-x", answer({"keys": [key]}), 256)[0].age_s == math.inf


EMPTY: list[tuple[int, Any]] = [
    (400, {"message": "The requested key amount exceeds the generated key count. Try again later."}),
    (400, {"detail": "Unable, because there are 0 keys remaining"}),
    (400, {"detail": "Unable, because more keys are requested than available"}),
    (403, {"message": "Key pool is empty"}),
    (404, {"message": "Element not found"}),
    (409, {"error": "key pool empty"}),
    (429, {"message": "out of keys"}),
    (500, {"message": None, "detail": "Insufficient_Key_Material"}),
    (503, {"message": "ERROR: unable to reserve any key"}),
    (503, {"message": "ERROR: unable to forward due to lack of keys"}),
    (503, "No key available"),
    (200, {"keys": []}),
]


@pytest.mark.parametrize(("code", "body"), EMPTY)
def test_an_empty_store_is_recognised_by_any_status_and_wording(code: int, body: object) -> None:
    kind = "text/plain; charset=utf-8" if isinstance(body, str) else "application/json"
    with pytest.raises(LinkError) as caught:
        read_drawn("kme-x", answer(body, code, kind), 1, 256)
    assert caught.value.code == "STORE_EXHAUSTED"
    assert str(code) in caught.value.message


@pytest.mark.parametrize(
    ("code", "text", "expected"),
    [
        (400, "Number of requested keys exceed allowed max keys per request.", "KME_REFUSED"),
        (400, "Unable, more keys requested than allowed", "KME_REFUSED"),
        (400, "number shall be from 1 to 128", "KME_REFUSED"),
        (400, "Linked KME with linked SAE ID 7 is not found", "KME_REFUSED"),
        (404, "slave_SAE_ID not found in this qkd network", "KME_REFUSED"),
        (401, "The certificate is not known", "KME_UNAUTHORIZED"),
        (401, "The given master_sae_id is not involved in any key exchanges.", "KME_UNAUTHORIZED"),
        (500, "Internal server error", "KME_BAD_ANSWER"),
    ],
)
def test_other_refusals_of_a_draw_do_not_count_as_an_empty_store(code: int, text: str, expected: str) -> None:
    with pytest.raises(LinkError) as caught:
        read_drawn("kme-x", answer({"message": text}, code), 1, 256)
    assert caught.value.code == expected


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("Key with ID 550e8400-e29b-41d4-a716-446655440000 has expired", "KEY_NOT_FOUND"),
        ("EXPIRED_KEY", "KEY_NOT_FOUND"),
        ("No access to this key: the certificate has expired", "KME_UNAUTHORIZED"),
        ("API key expired", "KME_UNAUTHORIZED"),
        ("API-key expired", "KME_UNAUTHORIZED"),
        ("Key request denied: SAE not found", "KME_UNAUTHORIZED"),
        ("key store empty, requested keys not found", "STORE_EXHAUSTED"),
        ("This SAE is suspended", "KME_UNAUTHORIZED"),
    ],
)
def test_a_403_is_judged_by_its_reason_and_quotes_it(text, expected):
    error = refusal("kme-x", answer({"message": f"{text}\x1b[2J\n{'!' * 5000}"}, 403))
    assert error.code == expected
    assert text in error.message
    assert error.message.isprintable()
    assert len(error.message) < 400


def test_skip_refusals_are_recognised_by_the_same_wording() -> None:
    with pytest.raises(LinkError, match="STORE_EXHAUSTED"):
        read_new_key("kme-x", answer({"error": "key pool empty"}, 404), 256)


@pytest.mark.parametrize(
    "text", ["Some of the requested keys do not exist in this KME.", "key was not found by id"]
)
def test_a_named_key_that_does_not_exist(text: str) -> None:
    with pytest.raises(LinkError, match="KEY_NOT_FOUND"):
        read_keys("kme-x", answer({"message": text}, 400), 256)


def test_skip_capabilities_in_another_form() -> None:
    told = answer({"key": True, "localSystemID": 7, "remoteSystemID": ["node-*"], "entropy": None})
    assert read_capabilities("kme-x", "node-2", 256, told).stored_key_count is None


def test_skip_without_any_remote_system() -> None:
    with pytest.raises(LinkError, match="does not name node-2"):
        read_capabilities("kme-x", "node-2", 256, answer({"key": True, "remoteSystemID": None}))


@pytest.mark.parametrize("said", ["The SSL certificate error", "No required SSL certificate was sent"])
def test_a_web_server_in_front_of_the_kme_refuses_our_certificate(said: str) -> None:
    page = f"<html><head><title>400 {said}</title></head></html>"
    with pytest.raises(LinkError, match="KME_UNAUTHORIZED"):
        read_status("kme-x", "node-2", answer(page, 400, "text/html"))
