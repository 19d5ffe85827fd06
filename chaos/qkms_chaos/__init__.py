"""Local clusters of real processes and fault experiments for qkms."""

import qkms  # noqa: F401  Installs `qkms.aliases`.
