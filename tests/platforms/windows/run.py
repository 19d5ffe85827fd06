"""Runs the SDK's tests in a Windows Python. Arguments go to pytest, and paths among them replace the selection."""

import asyncio
import socket
import sys
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace

import pytest

SDK_FILES = [
    "age/test_files.py",
    "age/test_rewrap.py",
    "cli/test_output_files.py",
    "testing/test_server.py",
    "transport/test_renewal.py",
    "test_batches_and_streams.py",
    "test_every_call.py",
    "test_leased_keys.py",
    "test_lifecycle.py",
    "test_profile.py",
]
SELECTED = [
    "tests/platforms/test_files.py",
    "tests/platforms/windows/checks.py",
    *(f"tests/unit/qkms_client/{name}" for name in SDK_FILES),
]
LEFT_OUT = {
    "Unix modes, attributes or calls": (
        "test_files_appear_together_at_the_end",
        "test_a_full_disk_is_reported_before_anything_is_sent",
        "test_mode_owner_and_symbolic_links_stay",
        "test_extended_attributes_stay_and_the_folder_grants_no_new_access",
        "test_a_process_forked_during_a_renewal_does_not_prevent_the_next_one",
    ),
    "Unix paths or messages": (
        "test_paths_are_relative_to_the_file_and_the_order_of_nodes_is_kept",
        "test_profiles_are_searched_in_order",
        "test_without_a_home_directory_the_profile_must_be_given",
        "test_wrong_usage_changes_nothing[dump.age absent-No such file]",
    ),
    "symbolic links": (
        "test_target_that_is_a_link_stays_one",
        "test_commands_count_and_rewrap_a_folder",
        "test_a_link_that_may_hide_encrypted_files_fails_the_command",
        "test_linked_files_are_replaced_where_they_are",
    ),
    "the replacement of an open file": ("test_a_concurrent_change_is_not_overwritten",),
    "a path that is too long for Wine": ("test_a_rewrapped_file_outlives_its_old_version",),
}
"""Tests by what they need."""


class Plugin:
    def pytest_itemcollected(self, item):
        for need, names in LEFT_OUT.items():
            if item.originalname in names or item.name in names:
                item.add_marker(pytest.mark.skip(f"needs {need}"))

    def pytest_asyncio_loop_factories(self, config, item):
        """Clients get the default loop, as in a user's program. A node's listeners need the other one."""
        has_node = item.path.name == "test_renewal.py"
        return {"loop": asyncio.SelectorEventLoop if has_node else asyncio.ProactorEventLoop}


def free_ports(count):
    """Replaces that of the development cluster, whose locks need Unix."""
    with ExitStack() as stack:
        servers = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [server.getsockname()[1] for server in servers]


if __name__ == "__main__":
    sys.modules["qkms_dev.cluster.ports"] = SimpleNamespace(free_ports=free_ports)
    sys.modules["qkms_chaos.bench.api.vault"] = SimpleNamespace(OFFLINE={})  # needs uvloop; no Vault runs here
    has_paths = any(each.startswith("tests/") and Path(each.partition("::")[0]).exists() for each in sys.argv[1:])
    options = ["-q", "-p", "no:cacheprovider", "--hypothesis-profile=quick"]
    sys.exit(pytest.main([*options, *([] if has_paths else SELECTED), *sys.argv[1:]], plugins=[Plugin()]))
