"""Fault injection, history checkers, deterministic simulation and benchmarks for qkms."""

import qkms  # noqa: F401  Installs `qkms.aliases`.
