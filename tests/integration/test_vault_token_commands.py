"""Vault's own command line manages tokens and probes the server."""

import asyncio
import json
import os
import shutil
from datetime import timedelta
from pathlib import Path
from subprocess import PIPE

import pytest

from deployments.installed_programs import BIN
from one_node.local_node import ALICE, BOB
from other_servers.other_programs import QUIET, program
from protocols.frontend_node import frontend_node
from runbooks.walkthrough import read_blocks, require_shown

pytestmark = pytest.mark.slow


async def test_token_and_status_commands(tmp_path):
    binary = program("vault")
    async with frontend_node(tmp_path) as front:
        settings = {
            "HOME": str(tmp_path),
            "VAULT_ADDR": front.url("vault", ""),
            "VAULT_CACERT": str(front.node.authority.certificate_path),
            "VAULT_FORMAT": "json",
            **QUIET,
        }

        async def run(line, token=front.token, code=0):
            environment = settings | {"VAULT_TOKEN": token}
            process = await asyncio.create_subprocess_exec(
                binary, *line.split(), env=environment, stdout=PIPE, stderr=PIPE
            )
            output, problems = await process.communicate()
            assert process.returncode == code, problems
            return (problems if code else output).decode()

        assert json.loads(await run("status"))["version"].startswith("2.0.1+qkms.")
        assert json.loads(await run("operator members"))["Nodes"][0]["active_node"]
        auth = json.loads(await run("token create -ttl=10m -policy=default -metadata=run=7"))["auth"]
        child, accessor = auth["client_token"], auth["accessor"]
        found = json.loads(await run(f"token lookup -accessor {accessor}"))["data"]
        assert found["meta"] == {"run": "7", "principal": BOB.uri}
        assert json.loads(await run(f"token renew -increment=5m {child}"))["auth"]["lease_duration"] <= 300
        assert json.loads(await run("token capabilities transit/decrypt/orders", child)) == ["update"]
        assert "can only create a child" in await run("token create -orphan", code=2)
        await run(f"token revoke {child}")
        assert "permission denied: invalid token" in await run("token lookup", child, code=2)


@pytest.mark.skipif(not shutil.which("jq"), reason="the guide needs jq")
async def test_the_guides_job_renews_a_token_that_expires_soon(tmp_path):
    section = "integrations/vault.md", "If your program never renews its token"
    renew, list_expiring = read_blocks(*section)
    path = f"{BIN}:{Path(program('vault')).parent}:{os.environ['PATH']}"
    async with frontend_node(tmp_path) as front:
        files = front.node.authority.issue(ALICE)
        (tmp_path / "profile.toml").write_text(
            f'ca = "{files.ca}"\ncertificate = "{files.certificate}"\nprivate_key = "{files.private_key}"\n'
            f'[endpoints]\nnode-1 = "{front.admin.profile.endpoints["node-1"]}"\n'
        )
        environment = QUIET | {"PATH": path, "HOME": str(tmp_path), "QKMS_PROFILE": "profile.toml"}
        environment |= {"VAULT_ADDR": front.url("vault", ""), "VAULT_CACERT": str(files.ca)}

        async def run(line):
            process = await asyncio.create_subprocess_shell(line, cwd=tmp_path, env=environment, stdout=PIPE)
            output, _ = await process.communicate()
            assert process.returncode == 0
            return output.decode()

        made = await front.admin.create_token("spiffe://example/service/seaweed", ttl=timedelta(days=30))
        (tmp_path / "token").write_text(made.token)
        await run(renew.replace(" >", " -increment=48h >"))
        require_shown(*section, await run(list_expiring))
        await run(renew)
        assert (await run(list_expiring)).split()[1:] == [BOB.uri]
