"""[[quotas]]: the maximum number of keys that a pair of SAEs gets from a link. Pure."""

from collections.abc import Iterator, Sequence

import msgspec

Pair = frozenset[str]
"""Two SAEs, in either role."""


class QuotaSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """[[quotas]]: a rate limit for one pair of SAEs."""

    saes: tuple[str, str]
    """IDs of the two SAEs, in either role."""
    keys_per_minute: int
    """Maximum number of stored keys (`keys.size_bits` each) that the pair gets from any one link per minute."""


def quota_problems(quotas: Sequence[QuotaSection]) -> Iterator[tuple[str, str]]:
    """Yields each problem in the sections: field, description."""
    seen: set[Pair] = set()
    for i, quota in enumerate(quotas):
        pair = frozenset(quota.saes)
        if len(pair) < 2:
            yield f"quotas[{i}].saes", f"names {quota.saes[0]!r} twice"
        if pair in seen:
            yield f"quotas[{i}].saes", "repeats a pair that already has a quota"
        seen.add(pair)
        if quota.keys_per_minute < 0:
            yield f"quotas[{i}].keys_per_minute", f"must be 0 or more, not {quota.keys_per_minute}"
