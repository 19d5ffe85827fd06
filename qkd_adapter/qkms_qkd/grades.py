"""The grade that a KME reports for its keys, if it is a qkms cluster: that of the root that protects them. Pure.

ETSI GS QKD 014 carries it as `grade` in its extensions. SKIP has no extensions, so an HTTP header carries it.
"""

SKIP_ALGORITHM = "QKMS"
"""The `algorithm` in a cluster's SKIP capabilities."""
SKIP_HEADER = "Qkms-Grade"

PQC = "PQC"
UNKNOWN = "unknown"
"""Stands for the grade of a cluster that does not report it, as release 0.1.0 over SKIP."""


def is_below_qkd(grade: str) -> bool:
    """Whether keys of this grade lack the protection of QKD, or may lack it.

    It is False for a QKD device, which reports either no grade or a name of its own.
    """
    return grade in (PQC, UNKNOWN)
