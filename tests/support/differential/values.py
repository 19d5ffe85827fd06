"""Values for the fields of generated requests. A value may be a function of the random generator."""

from base64 import b64encode
from dataclasses import dataclass

ABSENT = object()


@dataclass(frozen=True)
class Values:
    """`usual`: what clients send. `odd`: unusual spellings and invalid values."""

    usual: tuple = (ABSENT,)
    odd: tuple = ()


def encode(data):
    return b64encode(data).decode()


def data(*sizes):
    """Random bytes in base64."""
    return lambda random: encode(random.randbytes(random.choice(sizes)))


WRONG_TYPES = (["a"], {"a": "b"})
ODD_BASE64 = (
    ABSENT,
    None,
    "",
    "aGk=\n",
    "aG\r\nk=",
    "aGk",
    "aGk==",
    "aGl=",
    " aGk=",
    "-_-_",
    "!",
    1234,
    *WRONG_TYPES,
)
FLAG = Values((ABSENT, True, False), ("true", "false", "T", "1", "0", 1, 0, "", None, "yes", 2, *WRONG_TYPES))
VERSION = Values((ABSENT, ABSENT, 0, 1, 2, 3), ("2", "0x2", "", None, True, 4, -1, 1.5, "latest", *WRONG_TYPES))
REFERENCE = Values((ABSENT, "row 7"), ("", None))
UNDEFINED = {"colour": Values(odd=("blue", 7, None)), "Input": Values(odd=("aGk=",))}


def draw(random, fields, odd=None):
    """A body with usual values, and `odd` odd ones; by default half of all bodies have none."""
    names = [name for name, values in fields.items() if values.odd]
    count = random.choice((0, 0, 0, 1, 1, 2)) if odd is None else odd
    unusual = random.sample(names, min(count, len(names)))
    return resolve(
        random, {name: random.choice(v.odd if name in unusual else v.usual) for name, v in fields.items()}
    )


def sweep(random, fields):
    """Yields a body for each odd value of each field; the other fields are usual."""
    for name, values in fields.items():
        for value in values.odd:
            yield resolve(random, draw(random, fields, odd=0) | {name: value})


def bodies(random, fields, count):
    """Yields the bodies of `sweep`, then `count` random ones."""
    yield from sweep(random, fields)
    for _ in range(count):
        yield draw(random, fields)


def resolve(random, body):
    return {
        name: value(random) if callable(value) else value for name, value in body.items() if value is not ABSENT
    }
