"""The release that this process runs."""

from importlib.metadata import version

RELEASE = version("qkms")
"""It is read at the start, because pip may install another release while the node keeps running."""
