"""Decides which words get a colour: the verdict, severities and abnormal states. Pure."""

from qkms.cli.colours import Tone

STATE_COLUMNS = ("state", "kmip state", "severity", "intact", "connected", "recoverable")
"""The columns and fields whose words get a colour. Users choose none of their values."""

_WORDS = {
    Tone.GOOD: "ok",
    Tone.HINT: "hint",
    Tone.WARNING: "warning minor indeterminate unknown no sealed disabled suspended destroy_scheduled aborted",
    Tone.BAD: "alarm major critical down kme_unreachable kme_error revoked expired compromised "
    "destroyed_compromised",
}
_TONES = {word: tone for tone, words in _WORDS.items() for word in words.split()}


def find_tone(word: str) -> Tone | None:
    """Returns the tone of a verdict, severity or state. A normal state, such as ACTIVE, has none."""
    return _TONES.get(word.lower())
