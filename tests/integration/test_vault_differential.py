"""A node next to a real Vault server: generated requests get the same responses, and every field is declared.

QKMS_DIFFERENTIAL_SEED and QKMS_DIFFERENTIAL_SCALE choose other and more requests; `-s` shows the counts.
"""

import os
import re
from importlib import import_module

import httpx
import pytest

from differential import SUBJECTS
from differential.run import Run, find_route, vault_server
from protocols.frontend_node import frontend_node
from qkms_node.frontends.vault.api import DECLARATIONS

pytestmark = pytest.mark.slow
SEED = os.environ.get("QKMS_DIFFERENTIAL_SEED", "1")
SCALE = int(os.environ.get("QKMS_DIFFERENTIAL_SCALE", "1"))


@pytest.fixture(scope="module")
def vault(tmp_path_factory):
    with vault_server(tmp_path_factory.mktemp("vault")) as options:
        yield options


@pytest.mark.parametrize("subject", SUBJECTS)
async def test_every_difference_from_vault_is_documented(vault, subject, tmp_path):
    module = import_module(f"differential.{subject}")
    async with frontend_node(tmp_path) as node, httpx.AsyncClient(**vault) as client:
        run = Run(client, node, module.ACCEPTED, f"{subject} {SEED}", SCALE)
        await module.generate(run)
    summary = (
        f"{run.requests} requests, {run.accepted.total()} documented differences, {len(run.unexpected)} others"
    )
    print(f"\n{subject}, seed {SEED}: {summary}", *(f"{n:6} {name}" for name, n in run.accepted.items()), sep="\n")
    if run.unexpected:
        pytest.fail("\n".join((summary, *run.unexpected[:50])), pytrace=False)
    for declared in DECLARATIONS:
        if declared.name in run.sent and declared.name not in getattr(module, "INCIDENTAL", ()):
            unsent = {*declared.honoured, *declared.refused} - run.sent[declared.name]
            assert not unsent, f"no request to {declared.name} had these fields"


async def test_responses_outside_the_transit_engine_have_the_members_of_vaults(vault, tmp_path):
    async with frontend_node(tmp_path) as node, httpx.AsyncClient(**vault) as client:
        run = Run(client, node, (), SEED, SCALE)
        for method, path in (
            ("GET", "sys/mounts/transit/tune"),
            ("POST", "sys/tools/random"),
            ("POST", "auth/token/create"),
        ):
            theirs, ours = await run.ask_vault(method, path), await run.ask_node(method, path)
            assert ours.content.keys() - set(ours.data or ()) == theirs.content.keys() - set(theirs.data or ()), (
                path
            )
            assert ours.content["mount_type"] == theirs.content["mount_type"], path


def test_every_path_and_field_in_vaults_openapi_is_declared(vault):
    with httpx.Client(**vault) as client:
        document = client.get("sys/internal/specs/openapi").json()
    undeclared = []
    checked = 0
    for path, methods in document["paths"].items():
        if not path.startswith(("/transit/", "/sys/tools/")):
            continue
        for method in methods.keys() & {"get", "post", "delete"}:
            operation = methods[method]
            names = {each["name"] for each in operation.get("parameters", ())}
            if "requestBody" in operation:
                schema = operation["requestBody"]["content"]["application/json"]["schema"]["$ref"]
                names |= document["components"]["schemas"][schema.rpartition("/")[2]].get("properties", {}).keys()
            route = find_route("LIST" if "list" in names else method.upper(), re.sub(r"\{\w+\}", "1", path[1:]))
            checked += 1
            if route is None:
                undeclared.append(f"{method} {path}")
            elif missing := names - {
                "list",
                *route.declared.honoured,
                *route.declared.refused,
                *route.pattern.groupindex,
            }:
                undeclared.append(f"{method} {path}: {sorted(missing)}")
    assert checked > 40
    assert not undeclared, "\n".join(undeclared)
