"""Finds the claims that an issuer for GitHub Actions or GitLab lacks, or cannot match. Pure."""

import re
import shlex
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from qkms.access_patterns import covers
from qkms.issuers.terms import Terms
from qkms.sentences import Text

_GITHUB_COM = "https://token.actions.githubusercontent.com"
_GITLAB_COM = "https://gitlab.com"
_GITHUB = re.compile(r"https://(token\.actions\.(githubusercontent|[^/]+\.ghe)\.com(/.*)?|[^/]+/_services/token)")
_GITLAB_CLAIMS = frozenset({"namespace_id", "namespace_path", "project_path", "pipeline_source", "ref_path"})
_NO_OWNER = "requires no id of an owner, so strangers may log in"
_OUTSIDE_EVENTS = ("pull_request_target", "workflow_run", "issue_comment", "issues", "discussion_comment")
"""Events that people without write access can cause, and whose jobs have the default branch as their `ref`."""


class _Problem(NamedTuple):
    """What is wrong, and the claim that corrects it. `replaces` names another claim that must then go."""

    statement: str
    claim: str
    values: Sequence[str]
    replaces: str = ""


def list_problems(issuer: Terms, *, is_new: bool = False) -> Iterator[str]:
    """Describes each problem, with the command that corrects it, or the options if the issuer `is_new`."""
    is_gitlab = issuer.url == _GITLAB_COM or not _GITLAB_CLAIMS.isdisjoint(issuer.claims)
    if _GITHUB.fullmatch(issuer.url):
        problems = list(_check_github(issuer))
    elif is_gitlab or "{project_path}" in issuer.principal:
        problems = list(_check_gitlab(issuer))
    else:
        problems = []
    for problem in problems:
        statement = f"{issuer.name} {problem.statement}"
        pairs = [shlex.quote(f"{problem.claim}={value}") for value in problem.values]
        dropped = [name for name in (problem.replaces, problem.claim) if name in issuer.claims]
        if is_new:
            place = f" in place of the claim {' and '.join(dropped)}" if dropped else ""
            yield Text(statement, f"give {' '.join(f'--claim {pair}' for pair in pairs)}{place}")
            continue
        options = [*(f"--remove-claim {name}" for name in dropped), *(f"--add-claim {pair}" for pair in pairs)]
        options += ["--yes"] if problem.replaces else []  # another claim looks like a wider one
        command = f"qkms issuer update {issuer.issuer_id} {' '.join(options)} --revoke-logins"
        yield Text(statement, f"run `{command}`", message=f"{statement}; run: {command}")


def _check_github(issuer: Terms) -> Iterator[_Problem]:
    if issuer.url == _GITHUB_COM and not _has_owner(
        issuer, "repository_owner_id", "repository_id", "enterprise_id"
    ):
        yield _Problem(_NO_OWNER, "repository_owner_id", ["YOUR_ID"])
    if events := [each for each in _OUTSIDE_EVENTS if _admits_unnamed(issuer, "event_name", each)]:
        statement = f"admits jobs that outsiders can start, such as {events[0]}"
        yield _Problem(statement, "event_name", ["push", "workflow_dispatch", "schedule"])


def _check_gitlab(issuer: Terms) -> Iterator[_Problem]:
    if issuer.url == _GITLAB_COM and not _has_owner(issuer, "namespace_id", "project_id"):
        yield _Problem(_NO_OWNER, "namespace_id", ["YOUR_ID"])
    refs = issuer.claims.get("ref", ())
    if refs and all(each.startswith("refs/") for each in refs):
        statement = "refuses every job, because GitLab's claim ref is only the name of a branch or tag"
        yield _Problem(statement, "ref_path", refs, replaces="ref")
    elif refs and not {"ref_type", "ref_path"} & issuer.claims.keys():
        yield _Problem("admits a tag with the name of the branch", "ref_type", ["branch"])
    if _admits_unnamed(issuer, "ref_protected", "false"):
        yield _Problem("admits the jobs of unprotected branches", "ref_protected", ["true"])
    if _admits_unnamed(issuer, "pipeline_source", "merge_request_event"):
        yield _Problem("admits the jobs of merge requests", "pipeline_source", ["push", "web", "schedule"])


def _has_owner(issuer: Terms, *ids: str) -> bool:
    """Whether one of these id claims is required without a wildcard, or is part of the principal.

    In the second case, roles can require it.
    """
    is_required = any("*" not in "".join(issuer.claims.get(name, "*")) for name in ids)
    return is_required or any(f"{{{name}}}" in issuer.principal for name in ids)


def _admits_unnamed(issuer: Terms, claim: str, value: str) -> bool:
    """Whether a claim admits `value` without naming it. An operator who names the value means to admit it."""
    patterns = issuer.claims.get(claim, ("*",))
    return value not in patterns and covers(patterns, value)
