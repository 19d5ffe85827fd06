"""The manual's recipes for issuers, typed at a real node, admit the jobs that they describe and no others."""

import asyncio
import json
import logging
import re
import shlex
from pathlib import Path

import pytest
import structlog
from click.testing import CliRunner

from foreign_keys.issuers import Issuer, login_node
from qkms_client import AsyncClient, Login, Profile
from qkms_client.cli.main import main
from qkms_client.errors import LoginRefused, PermissionDenied
from qkms_node.config.sections import Rule
from sdk_rigs.profile_files import write_profile

pytestmark = [pytest.mark.node, pytest.mark.slow]

PAGE = (Path(__file__).resolve().parents[3] / "docs" / "operate" / "logins.md").read_text()
GITHUB, GITLAB = Issuer("https://token.actions.githubusercontent.com"), Issuer("https://gitlab.com")
KUBERNETES = Issuer("https://kubernetes.default.svc.cluster.local")
USES_KEY = "uses the key"
HAS_NO_ROLE = "has no role"
REFUSED = "refused"


def github(event="push", ref="refs/heads/main", repository="acme/shop", owner="4711", **more):
    context = "pull_request" if event.startswith("pull_request") else f"ref:{ref}"
    return GITHUB.token(
        sub=f"repo:{repository}:{context}",
        repository=repository,
        repository_owner=repository.split("/")[0],
        repository_owner_id=owner,
        event_name=event,
        ref=ref,
        ref_type="tag" if "/tags/" in ref else "branch",
        **more,
    )


def gitlab(source="push", ref="main", kind="branch", protected="true", project="acme/shop", group="4711"):
    return GITLAB.token(
        sub=f"project_path:{project}:ref_type:{kind}:ref:{ref}",
        namespace_id=group,
        namespace_path=project.rpartition("/")[0],
        project_path=project,
        pipeline_source=source,
        ref=ref,
        ref_type=kind,
        ref_path=f"refs/{'tags' if kind == 'tag' else 'heads'}/{ref}",
        ref_protected=protected,
    )


def pod(namespace="shop", account="billing", audience="qkms"):
    claims = {"kubernetes.io": {"namespace": namespace, "serviceaccount": {"name": account}}}
    return KUBERNETES.token(sub=f"system:serviceaccount:{namespace}:{account}", aud=[audience], **claims)


def list_github_jobs():
    outside = "pull_request_target", "workflow_run", "issue_comment", "issues", "fork", "watch", "discussion"
    return {
        **{event: (github(event), USES_KEY) for event in ("push", "workflow_dispatch", "schedule")},
        **{event: (github(event), REFUSED) for event in outside},
        "pull request": (github("pull_request", "refs/pull/7/merge"), REFUSED),
        "other branch": (github(ref="refs/heads/main-2"), REFUSED),
        "tag named main": (github(ref="refs/tags/main"), REFUSED),
        "fork's own job": (github(repository="mallory/shop", owner="666"), REFUSED),
        "name registered again": (github(owner="47110"), REFUSED),
        "other audience": (github(aud="https://github.com/acme"), REFUSED),
        "other repository": (github(repository="acme/blog"), HAS_NO_ROLE),
        "renamed owner": (github(repository="acme-inc/shop"), HAS_NO_ROLE),
    }


def list_gitlab_jobs():
    outside = "merge_request_event", "external_pull_request_event", "parent_pipeline", "trigger"
    return {
        **{source: (gitlab(source), USES_KEY) for source in ("push", "web", "schedule")},
        **{source: (gitlab(source), REFUSED) for source in outside},
        "boolean and number": (gitlab(protected=True, group=4711), USES_KEY),
        "unprotected main": (gitlab(protected="false"), REFUSED),
        "unprotected, as a boolean": (gitlab(protected=False), REFUSED),
        "other protected branch": (gitlab(ref="release"), REFUSED),
        "branch named like the path": (gitlab(ref="refs/heads/main"), REFUSED),
        "protected tag named main": (gitlab(kind="tag"), REFUSED),
        "fork's own job": (gitlab(project="mallory/shop", group="666"), REFUSED),
        "name registered again": (gitlab(group="47110"), REFUSED),
        "subgroup": (gitlab(project="acme/team/shop", group="4712"), REFUSED),
        "other project": (gitlab(project="acme/blog"), HAS_NO_ROLE),
        "renamed group": (gitlab(project="acme-inc/shop"), HAS_NO_ROLE),
    }


def list_pods():
    return {
        "billing": (pod(), USES_KEY),
        "other account": (pod(account="default"), HAS_NO_ROLE),
        "other namespace": (pod("shop-2"), REFUSED),
        "default token": (pod(audience=KUBERNETES.url), REFUSED),
    }


class Operator:
    def __init__(self, at, folder):
        self._node = at.node
        self._keys = folder / "jwks.json"
        self._profile = write_profile(at.admin.profile, folder / "profile.toml")

    async def type(self, lines, keys=None):
        """Returns the warnings. A new issuer gets `keys`, so that the node fetches none."""
        warnings = ""
        for line in lines:
            words = shlex.split(line.replace("spiffe://example/", "spiffe://qkms.dev/"))[1:]
            words = [str(self._keys) if word == self._keys.name else word for word in words]
            if words[:2] == ["issuer", "create"]:
                self._keys.write_text(json.dumps({"keys": [keys.jwk]}))
                words += ["--jwks", str(self._keys)]
            done = await asyncio.to_thread(CliRunner().invoke, main, ["--profile", str(self._profile), *words])
            assert done.exit_code == 0, done.output
            warnings += done.stderr
        return warnings

    async def run_job(self, token):
        login = Login([self._node.config.enrol.listen], token=lambda: token)
        profile = Profile(ca=self._node.authority.certificate_path, login=login, timeout_s=60)
        async with AsyncClient(profile) as job:
            try:
                await job.encrypt("cards", b"x")
            except LoginRefused:
                return REFUSED
            except PermissionDenied:
                return HAS_NO_ROLE
            return USES_KEY

    async def check(self, jobs):
        found = {name: await self.run_job(token) for name, (token, _) in jobs.items()}
        assert found == {name: expected for name, (_, expected) in jobs.items()}


@pytest.fixture
async def operator(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    # The node runs in this process, where the commands' output is captured, so its log must not go there.
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.CRITICAL))
    async with login_node(tmp_path, rules=(Rule(principals=("*/alice",), actions=("*",), keys=("*",)),)) as at:
        made = Operator(at, tmp_path)
        await made.type(["qkms keys create cards", "qkms policy create billing --allow crypto.encrypt --key '*'"])
        yield made
    structlog.reset_defaults()


def read_recipe(start):
    """The qkms commands of the block that has this one."""
    (block,) = (each for each in re.findall(r"```bash\n(.*?)```", PAGE, re.DOTALL) if f"qkms {start} " in each)
    return [line for line in block.replace("\\\n", "").splitlines() if line.startswith("qkms ")]


@pytest.mark.parametrize(
    ("issuer_id", "keys", "list_jobs"),
    [("github", GITHUB, list_github_jobs), ("gitlab", GITLAB, list_gitlab_jobs), ("k8s", KUBERNETES, list_pods)],
    ids=["github", "gitlab", "k8s"],
)
async def test_a_recipe_admits_whom_it_describes(operator, issuer_id, keys, list_jobs):
    assert not await operator.type(read_recipe(f"issuer create {issuer_id}"), keys)
    await operator.check(list_jobs())


async def test_an_added_claim_keeps_strangers_out(operator):
    assert not await operator.type(
        read_recipe("issuer create github") + read_recipe("issuer update github"), GITHUB
    )
    jobs = {
        "production": (github(environment="prod"), USES_KEY),
        "no environment": (github(), REFUSED),
        "a stranger's production": (github(environment="prod", owner="666"), REFUSED),
    }
    await operator.check(jobs)


@pytest.mark.parametrize(
    ("issuer_id", "keys", "list_jobs", "claims"),
    [
        ("github", GITHUB, list_github_jobs, "repository_owner_id=4711 ref=refs/heads/main"),
        ("github", GITHUB, list_github_jobs, "repository_owner_id=* ref=refs/heads/main event_name=*"),
        ("gitlab", GITLAB, list_gitlab_jobs, "namespace_id=4711 ref=refs/heads/main"),
        ("gitlab", GITLAB, list_gitlab_jobs, "ref=main"),
    ],
    ids=["github of 0.2.0", "github with wildcards", "gitlab of 0.2.0", "gitlab with a short ref"],
)
async def test_the_warnings_correct_an_unsafe_issuer(operator, issuer_id, keys, list_jobs, claims):
    create, role = read_recipe(f"issuer create {issuer_id}")
    create = re.sub(r"--claim \S+", "", create) + "".join(f" --claim {each}" for each in claims.split())
    warnings = await operator.type([f"{create} --yes", role], keys)
    assert warnings == await operator.type(["qkms issuer list"])
    assert warnings == await operator.type([f"qkms issuer update {issuer_id} --ttl 5m"])
    await operator.type(re.findall(r"run: (.*)", warnings.replace("YOUR_ID", "4711")))
    assert not await operator.type(["qkms issuer list"])
    await operator.check(list_jobs())
