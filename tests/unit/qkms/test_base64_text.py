"""The cases in which the standard library's decoders differ between Python 3.11 and 3.15."""

import pytest

from qkms.base64_text import decode_standard, decode_url_safe


@pytest.mark.parametrize("text", ["//8=", "__8=", "__8", "__8===", "__8=\n"])
def test_url_safe_text_may_have_either_alphabet_and_any_padding(text):
    assert decode_url_safe(text) == b"\xff\xff"


@pytest.mark.parametrize("text", ["AAAA", "AAAA=", "AAAA===="])
def test_padding_after_a_complete_group_is_ignored(text):
    assert decode_standard(text) == bytes(3)


@pytest.mark.parametrize("decode", [decode_standard, decode_url_safe])
@pytest.mark.parametrize("text", ["AA==AA==", "AAAA=AAAA", "AA=A", "A", "AA!A", "AAAé"])
def test_damaged_text_is_refused(decode, text):
    with pytest.raises(ValueError):  # noqa: PT011 - the message depends on the Python release
        decode(text)
