"""Makes a word agree with its number, so that no message says "1 keys". Pure."""

__all__ = ["count_of", "pluralise"]


def count_of(number: float, singular: str, plural: str = "", *, spec: str = "") -> str:
    """Returns the number with its noun, such as "1 key" or "2 keys".

    `spec` formats the number, as "," does in "1,000 records". See `pluralise` for the other arguments.
    """
    return f"{number:{spec}} {pluralise(number, singular, plural)}"


def pluralise(number: float, singular: str, plural: str = "") -> str:
    """Returns the form that agrees with the number, without the number.

    The default plural adds an "s". Other nouns and verbs need both forms, as in `pluralise(n, "has", "have")`.
    """
    return singular if number == 1 else plural or f"{singular}s"
