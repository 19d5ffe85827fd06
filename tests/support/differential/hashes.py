"""`hash` and `random`."""

from differential.run import Accepted
from differential.values import ABSENT, ODD_BASE64, UNDEFINED, WRONG_TYPES, Values, bodies, data

DIGESTS = tuple(f"sha{family}-{bits}" for family in (2, 3) for bits in (224, 256, 384, 512))
ODD_HASHES = ("", None, "md5", "SHA2-256", "sha256", 256, *WRONG_TYPES)
FORMAT = Values((ABSENT, "hex", "base64"), ("", None, "HEX", "base32", *WRONG_TYPES))
HASH = {
    "input": Values((data(0, 1, 64, 100_000),), ODD_BASE64),
    "algorithm": Values((ABSENT, *DIGESTS), ("sha1", "none", *ODD_HASHES)),
    "format": FORMAT,
    **UNDEFINED,
}
RANDOM = {
    "bytes": Values((ABSENT, 1, 33, 131_072), ("16", "010", 0, -1, 131_073, "", None, "many", 1.5, *WRONG_TYPES)),
    "format": FORMAT,
    "drbg": Values((ABSENT, "auto", "hmacdrbg"), ("", None, "ctr", *WRONG_TYPES)),
    **UNDEFINED,
}
ENDS = ("", "", "", "/8", "/010", "/0", "/platform", "/all/5", "/seal/64", "/dice", "/dice/6", "/6/6", "/all/x")


def takes_default(name):
    return Accepted(name, lambda e: e.body.get(name, "given") in ("", None) and e.node.ok and not e.vault.ok)


NULL_INPUT = Accepted(
    "input", lambda e: e.node_says("input: is missing") and (None in e.values("input") or "sys/" in e.path)
)
ACCEPTED = (
    NULL_INPUT,
    *map(takes_default, ("algorithm", "format", "bytes")),
    Accepted("bytes", lambda e: e.body.get("bytes") == 131_073 and e.node_says("bytes: must be")),
)


async def generate(run):
    for base in ("transit", "sys/tools"):
        for body in bodies(run.random, HASH, 20 * run.scale):
            end = run.random.choice(("", "", "", "/sha2-512", "/sha3-224", "/md5"))
            await run.compare("POST", f"{base}/hash{end}", body)
        for body in bodies(run.random, RANDOM, 20 * run.scale):
            made = await run.compare("POST", f"{base}/random{run.random.choice(ENDS)}", body, ("random_bytes",))
            if made.vault.ok and made.node.ok:
                lengths = {len(reply.data["random_bytes"]) for reply in (made.vault, made.node)}
                run.require(len(lengths) == 1, made, "the lengths differ")
