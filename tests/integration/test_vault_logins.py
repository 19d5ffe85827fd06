"""Vault's own command line and Vault Agent log in with JSON Web Tokens."""

import asyncio
import json
from datetime import timedelta
from subprocess import DEVNULL, PIPE

import pytest

from basics.eventually import eventually
from foreign_keys.issuers import PRINCIPAL, Issuer
from other_servers.other_programs import QUIET, program
from protocols.frontend_node import frontend_node

pytestmark = pytest.mark.slow

ISSUER = Issuer(algorithm="RS256")


def list_variables(front, home):
    ca = str(front.node.authority.certificate_path)
    return {"HOME": str(home), "VAULT_ADDR": front.url("vault", ""), "VAULT_CACERT": ca, **QUIET}


async def test_command_line(tmp_path):
    binary = program("vault")
    async with frontend_node(tmp_path) as front:
        await front.admin.create_issuer("ci", **ISSUER.settings())

        async def run(line, code=0, **variables):
            environment = list_variables(front, tmp_path) | variables
            process = await asyncio.create_subprocess_exec(
                binary, *line.split(), env=environment, stdout=PIPE, stderr=PIPE
            )
            output, problems = await process.communicate()
            assert process.returncode == code, problems
            return (problems if code else output).decode()

        (tmp_path / "jwt").write_text(ISSUER.token() + "\n")
        token = await run(f"write -field=token auth/jwt/login role=ci jwt=@{tmp_path / 'jwt'}")
        found = json.loads(await run("token lookup -format=json", VAULT_TOKEN=token))["data"]
        assert found["meta"] == {"role": "ci", "principal": PRINCIPAL}
        assert "auth/jwt/login" in await run("login -method=userpass username=bob password=x", 2)


@pytest.mark.parametrize("method", ["jwt", "kubernetes"])
async def test_agent_logs_in_again_when_its_token_ends(tmp_path, method):
    binary = program("vault")
    jwt = tmp_path / "jwt"
    sink = tmp_path / "sink"
    source = {"path": str(jwt), "remove_jwt_after_reading": False} if method == "jwt" else {"token_path": str(jwt)}
    auto_auth = {
        "method": [{"type": method, "config": {"role": "ci"} | source}],
        "sinks": [{"sink": {"type": "file", "config": {"path": str(sink)}}}],
    }
    (tmp_path / "agent.json").write_text(json.dumps({"auto_auth": auto_auth}))
    async with frontend_node(tmp_path) as front:
        await front.admin.create_issuer("ci", **ISSUER.settings(ttl=timedelta(seconds=10)))
        jwt.write_text(ISSUER.token())
        command = binary, "agent", f"-config={tmp_path / 'agent.json'}"
        agent = await asyncio.create_subprocess_exec(*command, env=list_variables(front, tmp_path), stdout=DEVNULL)
        tokens = {}

        async def has_second_token():
            if sink.exists() and (token := sink.read_text()) not in tokens:
                url = front.url("vault", "v1/auth/token/lookup-self")
                tokens[token] = (await front.plain.get(url, headers={"X-Vault-Token": token})).json()["data"]
            return len(tokens) == 2

        try:
            await eventually(has_second_token)
        finally:
            agent.kill()
            await agent.wait()
        first, second = (each["creation_time"] for each in tokens.values())
        assert second - first >= 3, "the agent does not loop"
