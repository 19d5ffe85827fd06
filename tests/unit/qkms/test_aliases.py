"""The import paths of earlier releases give today's modules."""

import pickle
import subprocess
import sys
from importlib import import_module

import pytest

from qkms.aliases import ALIASES
from qkms_client.types import Grade


@pytest.mark.parametrize(("old", "new"), ALIASES.items())
def test_alias_is_the_same_module(old, new):
    assert import_module(old) is import_module(new)
    assert import_module(new).__spec__.name == new


@pytest.mark.parametrize("old", {old.partition(".")[0]: old for old in ALIASES}.values())
def test_alias_works_as_first_import(old):
    subprocess.run([sys.executable, "-c", f"import {old}"], check=True)


def test_renamed_function_is_found_under_the_old_path():
    from qkms.sealed import seal_to

    from qkms.crypto.hybrid_encryption import encrypt_to

    assert seal_to is encrypt_to


def test_record_pickled_by_a_release_loads():
    assert pickle.loads(b"cqkms_client.enums\nGrade\n.") is Grade  # noqa: S301
