#!/bin/sh
# The service's step in CI. $QKMS_PROFILE must name a certificate that may manage its keys, policies and roles.
set -eu
cd "$(dirname "$0")"
python -m pytest -q test_shop.py
# Without --yes, a change that widens access fails the job, and waits for a person.
qkms apply setup.toml
