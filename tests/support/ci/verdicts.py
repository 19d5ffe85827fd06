"""A broken verdict of a history checker is evidence of a fault, even if the next run holds."""


class BrokenVerdict(AssertionError):
    """A checker has found a breach. The test gets no second attempt."""


def require_no_breaches(breaches):
    if breaches:
        raise BrokenVerdict("\n".join(map(str, breaches)))
