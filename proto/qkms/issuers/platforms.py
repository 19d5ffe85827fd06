"""Finds the claims that an issuer for GitHub Actions or GitLab lacks, or cannot match. Pure."""

import re
import shlex
from collections.abc import Iterator

from qkms.access_patterns import covers
from qkms.issuers.terms import Terms
from qkms.sentences import Text

_GITHUB_COM = "https://token.actions.githubusercontent.com"
_GITLAB_COM = "https://gitlab.com"
_GITHUB = re.compile(r"https://(token\.actions\.(githubusercontent|[^/]+\.ghe)\.com(/.*)?|[^/]+/_services/token)")
_GITLAB_CLAIMS = frozenset({"namespace_id", "namespace_path", "project_path", "pipeline_source", "ref_path"})
_OUTSIDE_EVENTS = ("pull_request_target", "workflow_run", "issue_comment", "issues", "discussion_comment")
"""Events that people without write access can cause, and whose jobs have the default branch as their `ref`."""


def list_problems(issuer: Terms) -> Iterator[str]:
    """Describes each problem, with the command that corrects it."""
    is_gitlab = issuer.url == _GITLAB_COM or not _GITLAB_CLAIMS.isdisjoint(issuer.claims)
    if _GITHUB.fullmatch(issuer.url):
        problems = list(_check_github(issuer))
    elif is_gitlab or "{project_path}" in issuer.principal:
        problems = list(_check_gitlab(issuer))
    else:
        problems = []
    for problem, options in problems:
        statement = f"{issuer.name} {problem}"
        command = f"qkms issuer update {issuer.issuer_id} {options} --revoke-logins"
        yield Text(statement, f"run `{command}`", message=f"{statement}; run: {command}")


def _check_github(issuer: Terms) -> Iterator[tuple[str, str]]:
    if issuer.url == _GITHUB_COM and not _has_owner(
        issuer, "repository_owner_id", "repository_id", "enterprise_id"
    ):
        yield _describe_owner(issuer, "repository_owner_id")
    if events := [each for each in _OUTSIDE_EVENTS if _admits_unnamed(issuer, "event_name", each)]:
        yield (
            f"admits jobs that outsiders can start, such as {events[0]}",
            _require(issuer, "event_name", "push", "workflow_dispatch", "schedule"),
        )


def _check_gitlab(issuer: Terms) -> Iterator[tuple[str, str]]:
    if issuer.url == _GITLAB_COM and not _has_owner(issuer, "namespace_id", "project_id"):
        yield _describe_owner(issuer, "namespace_id")
    refs = issuer.claims.get("ref", ())
    if refs and all(each.startswith("refs/") for each in refs):
        yield (
            "refuses every job, because GitLab's claim ref is only the name of a branch or tag",
            f"--remove-claim ref {_require(issuer, 'ref_path', *refs)}",
        )
    elif refs and not {"ref_type", "ref_path"} & issuer.claims.keys():
        yield "admits a tag with the name of the branch", _require(issuer, "ref_type", "branch")
    if _admits_unnamed(issuer, "ref_protected", "false"):
        yield "admits the jobs of unprotected branches", _require(issuer, "ref_protected", "true")
    if _admits_unnamed(issuer, "pipeline_source", "merge_request_event"):
        yield "admits the jobs of merge requests", _require(issuer, "pipeline_source", "push", "web", "schedule")


def _has_owner(issuer: Terms, *ids: str) -> bool:
    """Whether one of these id claims is required without a wildcard, or is part of the principal.

    In the second case, roles can require it.
    """
    is_required = any("*" not in "".join(issuer.claims.get(name, "*")) for name in ids)
    return is_required or any(f"{{{name}}}" in issuer.principal for name in ids)


def _describe_owner(issuer: Terms, claim: str) -> tuple[str, str]:
    return "requires no id of an owner, so strangers may log in", _require(issuer, claim, "YOUR_ID")


def _admits_unnamed(issuer: Terms, claim: str, value: str) -> bool:
    """Whether a claim admits `value` without naming it. An operator who names the value means to admit it."""
    patterns = issuer.claims.get(claim, ("*",))
    return value not in patterns and covers(patterns, value)


def _require(issuer: Terms, claim: str, *values: str) -> str:
    options = [f"--remove-claim {claim}"] if claim in issuer.claims else []
    return " ".join([*options, *(f"--add-claim {shlex.quote(f'{claim}={value}')}" for value in values)])
