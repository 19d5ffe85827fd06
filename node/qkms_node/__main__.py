"""Runs `qkms-node` as `python -m qkms_node`."""

from types import SimpleNamespace

from qkms_node.cli.main import main


def parser() -> SimpleNamespace:
    """Parses `init` for test_cert_issue_from_request.py, until that test invokes `main`."""
    from qkms_node.cli.init import InitOptions, command

    return SimpleNamespace(parse_args=lambda words: InitOptions(**command.make_context("init", words[1:]).params))


if __name__ == "__main__":
    main()
