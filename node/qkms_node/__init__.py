"""The qkms cluster node."""

import qkms  # noqa: F401  Installs `qkms.aliases`.
