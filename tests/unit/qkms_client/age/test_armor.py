"""The armor and the header of age files: what is accepted, in pieces of any size, and what is rejected."""

import base64
import io
import textwrap

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from qkms_client.age import armor, header
from qkms_client.age.stanzas import Stanza
from qkms_client.errors import FileRejected

FILE_KEY = bytes(16)
HEADER = header.encode_header([Stanza(("X25519", "share"), b"body")], FILE_KEY)
WORDS = st.text(st.characters(min_codepoint=33, max_codepoint=126), min_size=1, max_size=8)
STANZAS = st.builds(Stanza, st.lists(WORDS, min_size=1, max_size=3).map(tuple), st.binary(max_size=100))


class Trickle(io.BytesIO):
    """Returns at most `step` bytes at a time, as a pipe may."""

    def __init__(self, content, step):
        super().__init__(content)
        self._step = step

    def read(self, size=-1):
        return super().read(min(size, self._step))


def in_pem(content, columns=64):
    lines = textwrap.wrap(base64.b64encode(content).decode(), columns)
    return "\n".join([armor.BEGIN.decode(), *lines, armor.END.decode(), ""]).encode()


def read_payload(content, step=1 << 20):
    found, payload = header.read_header(Trickle(content, step))
    found.verify(FILE_KEY)
    return b"".join(iter(lambda: payload.read(1000), b""))


@given(st.lists(st.binary(max_size=150), max_size=5))
@example([bytes(96)])
def test_writer_gives_strict_pem_for_any_pieces(pieces):
    target = io.BytesIO()
    writer = armor.ArmorWriter(target)
    for piece in pieces:
        writer.write(piece)
    writer.finish()
    assert target.getvalue() == in_pem(b"".join(pieces))


@given(
    size=st.integers(0, 3000),
    step=st.integers(1, 2000),
    line_end=st.sampled_from([b"\n", b"\r\n"]),
    before=st.sampled_from([b"", b"\n", b" \t\r\n\n"]),
    after=st.sampled_from([None, b"", b"\r\n \t", b" " * 1000]),
)
def test_reader_accepts_crlf_and_surrounding_white_space(size, step, line_end, before, after):
    payload = bytes(number % 251 for number in range(size))
    text = in_pem(HEADER + payload).replace(b"\n", line_end)
    assert read_payload(before + (text.rstrip() if after is None else text + after), step) == payload


@given(
    st.integers(0, 100), st.integers(0), st.integers(0, 2), st.sampled_from([b"", *map(str.encode, "A=- \n\r\0")])
)
def test_an_edited_armor_is_rejected_unless_it_is_still_strict(size, place, removed, added):
    text = in_pem(HEADER + bytes(size))
    place %= len(text)
    edited = text[:place] + added + text[place + removed :]
    try:
        payload = read_payload(edited)
    except FileRejected:
        return
    assert edited.replace(b"\r\n", b"\n").strip() == in_pem(HEADER + payload).strip()


GOOD = in_pem(HEADER + bytes(100 - len(HEADER) % 3))  # ends in AA==
BAD = {
    "long lines": (in_pem(HEADER, 76), "lines of 64"),
    "short lines": (in_pem(HEADER, 60), "lines of 64"),
    "no padding": (GOOD.replace(b"=", b""), "damaged"),
    "bits left over": (GOOD.replace(b"A==", b"B=="), "damaged"),
    "empty line": (GOOD.replace(b"==\n", b"==\n\n"), "damaged"),
    "no end": (GOOD.replace(armor.END, b""), "truncated"),
    "two files": (GOOD + GOOD, "only white space"),
    "much space after": (GOOD + b" " * 2000, "only white space"),
    "much space before": (b"\n" * 2000 + GOOD, "not an age file"),
    "indented": (b" " + GOOD, "first line"),
    "byte order mark": (GOOD.decode().encode("utf-8-sig"), "byte order mark"),
    "utf-16": (GOOD.decode().encode("utf-16"), "UTF-16"),
    "binary with crlf": (HEADER.replace(b"\n", b"\r\n"), "converted as text"),
    "binary after space": (b"\n" + HEADER, "converted as text"),
    "empty argument": (HEADER.replace(b" share", b"  share"), "arguments"),
    "short mac": (HEADER[:-4] + b"\n", "MAC"),
}


@pytest.mark.parametrize("case", BAD)
def test_rejection_names_the_cause(case):
    content, cause = BAD[case]
    with pytest.raises(FileRejected, match=cause):
        read_payload(content)


@given(st.lists(STANZAS, max_size=4))
def test_a_header_is_written_back_byte_for_byte(stanzas):
    content = header.encode_header(stanzas, FILE_KEY)
    found, _ = header.read_header(io.BytesIO(content))
    assert found.stanzas == tuple(stanzas)
    assert header.encode_header(found.stanzas, FILE_KEY) == content


def test_a_header_has_a_size_limit(monkeypatch):
    monkeypatch.setattr(header, "MAX_HEADER_BYTES", 1000)
    with pytest.raises(FileRejected, match="more than 1000 bytes"):
        read_payload(header.encode_header([Stanza(("big",), bytes(1000))], FILE_KEY))
