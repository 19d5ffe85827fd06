"""Vault's own command line manages tokens and probes the server."""

import asyncio
import json
import os
from datetime import UTC, datetime, timedelta
from pathlib import Path
from subprocess import PIPE

import pytest

from one_node.local_node import ALICE, BOB
from other_servers.other_programs import QUIET, program
from protocols.frontend_node import frontend_node
from runbooks.walkthrough import read_blocks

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


async def test_the_guides_job_renews_a_token_that_expires_soon(tmp_path):
    [renew] = read_blocks("integrations/vault.md", "If your program never renews its token")
    path = f"{Path(program('vault')).parent}:{os.environ['PATH']}"
    async with frontend_node(tmp_path) as front:
        environment = QUIET | {"PATH": path, "HOME": str(tmp_path), "VAULT_ADDR": front.url("vault", "")}
        environment["VAULT_CACERT"] = str(front.node.authority.issue(ALICE).ca)
        made = await front.admin.create_token("spiffe://example/service/seaweed", ttl=timedelta(days=30))
        (tmp_path / "token").write_text(made.token)

        async def count_days_left_after(line):
            process = await asyncio.create_subprocess_shell(line, cwd=tmp_path, env=environment, stdout=PIPE)
            assert await process.communicate() == (b"", None)
            assert process.returncode == 0
            [token] = [each async for each in front.admin.list_tokens() if "seaweed" in each.principal]
            return round((token.expire_time - datetime.now(UTC)) / timedelta(days=1))

        assert await count_days_left_after(renew.replace(" >", " -increment=48h >")) == 2
        assert await count_days_left_after(renew) == 30
