"""Pattern matching with one wildcard: `*` matches any number of characters, including none."""


def matches(pattern: str, value: str) -> bool:
    """Returns True if `pattern` matches `value`.

    Searches for each part from the left, which is sufficient for this wildcard. The time is bounded
    by the lengths for any pattern, whereas a crafted regular expression could backtrack forever.
    """
    first, *rest = pattern.split("*")
    if not rest:
        return pattern == value
    *middle, last = rest
    if len(value) < len(first) + len(last) or not (value.startswith(first) and value.endswith(last)):
        return False
    position = len(first)
    end = len(value) - len(last)
    for part in middle:
        found = value.find(part, position, end)
        if found < 0:
            return False
        position = found + len(part)
    return True


def any_matches(patterns: tuple[str, ...], value: str) -> bool:
    """Returns True if any of `patterns` matches `value`."""
    return any(matches(pattern, value) for pattern in patterns)


def patterns_overlap(one: str, other: str) -> bool:
    """Returns True if some value matches both patterns.

    If both patterns have a `*`, it is enough to compare their prefixes and suffixes, because the wildcards can
    absorb everything in between. `app*` and `*-eu` overlap in `app-eu`, while `app*` and `web*` do not overlap.
    """
    if "*" not in one or "*" not in other:
        return matches(one, other) or matches(other, one)
    short_start, long_start = sorted((each.partition("*")[0] for each in (one, other)), key=len)
    short_end, long_end = sorted((each.rpartition("*")[2] for each in (one, other)), key=len)
    return long_start.startswith(short_start) and long_end.endswith(short_end)


def allows_key(pattern: str, key_id: str) -> bool:
    """Returns True if the pattern of an allow rule covers a key.

    This is `matches`, with one exception: a key in a mount, whose id has a colon, is covered only by `*` or by a
    pattern with a colon. So `app*` does not cover `app:orders`, but `app:*` does. `key_id` may also name a pair of
    SAEs. Such a name has a slash, and the exception does not apply to it.
    """
    if ":" in key_id and ":" not in pattern and "/" not in key_id:
        return pattern == "*"
    return matches(pattern, key_id)


def denies_key(pattern: str, key_id: str) -> bool:
    """Returns True if the pattern of a deny rule covers a key.

    Key ids are compared without regard to case. The name of a pair of SAEs, which has a slash, is case-sensitive.
    """
    return matches(pattern, key_id) if "/" in key_id else matches(pattern.lower(), key_id.lower())


def may_deny_prefix(pattern: str, prefix: str) -> bool:
    """Returns True if the pattern of a deny rule covers some id that begins with `prefix`."""
    start, star, _ = pattern.lower().partition("*")
    return start.startswith(prefix.lower()) or bool(star and prefix.lower().startswith(start))
