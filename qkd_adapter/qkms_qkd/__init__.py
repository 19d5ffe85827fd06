"""Links to QKD devices for qkms and a simulated KME."""

import qkms  # noqa: F401  Installs `qkms.aliases`.
