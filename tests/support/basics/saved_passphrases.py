"""A passphrase in the forms in which people and programs save it."""

from unicodedata import normalize

TYPED = "Grüße aus Zürich"
TEXT_FILES = {
    "byte order mark": f"{TYPED}\r\n".encode("utf-8-sig"),
    "UTF-16": f"{TYPED}\r\n".encode("utf-16"),
    "decomposed": normalize("NFD", f"{TYPED}\n").encode(),
}
BINARY = b"a\n" + bytes(range(226, 256))
