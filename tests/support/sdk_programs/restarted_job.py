"""A provisioning job that keeps nothing between its runs. Each step has a request id that follows from its place.

    python restarted_job.py commands|sdk first|again rpc|crypto

The first run also takes the steps that only prepare others. Prints the result of each repeatable step as JSON.
"""

import json
import shlex
import sys
from datetime import timedelta
from pathlib import Path
from uuid import NAMESPACE_OID, uuid5

from click.testing import CliRunner

from qkms.crypto.wrapping import Method, wrap
from qkms_client import Client, DeclaredTopology, QkmsError, RootPolicy, Rule, Site, load_profile
from qkms_client.cli.main import main
from qkms_client.cli.printing.output import plain
from qkms_client.transport import sender
from qkms_client.types.certificates import CertificateSelector
from qkms_client.types.invitation import Invitation

HOUR = timedelta(hours=1)
PRINCIPAL = "spiffe://qkms.dev/service/bob"
ISSUER = "--url https://localhost:1 --audience a --claim sub=b --principal spiffe://qkms.dev/service/b"
ADDRESSES = "127.0.0.1:1", "127.0.0.1:2"
GRANT = uuid5(NAMESPACE_OID, "grant")
TOKEN = "t" * 40
NAMES = {"ada", "bea", "cy", "dee", "eve", "flo"}

# A line with ! runs only once. A line that stands twice changes nothing the second time.
COMMANDS = f"""
keys create k --max-staleness 0 --label a=b
keys update k --label a=c --max-staleness 0
keys update k --label a=c --max-staleness 0
keys rotate k
keys disable k
keys disable k
keys enable k
keys enable k
keys disable k 1
keys enable k 1
keys destroy k 1
keys restore k 1
keys stage k
keys validate k 3
keys validate k 3
keys activate k 3
keys activate k 3
keys stage k
keys abort k 4
keys compromise k 1
keys compromise k 1
keys import-parameters k --public-out k.pub
!wrap
keys import k --parameters PARAMETERS --in k.wrapped
!keys create signer --algorithm ED25519 --lead-time 1d
keys rotate signer --gradual
!keys create empty --no-version
keys erase empty
keys restore empty
keys delete empty
policy create p --allow keys.get --allow keys.list --key a --key b
policy update p --allow keys.list --key '*' --yes
policy update p --allow keys.list --key '*' --yes
role create r --policy p --principal ada
role update r --policy p --principal bea --yes
role update r --policy p --principal bea --yes
role delete r
policy delete p
tenant create t --max-keys 3
tenant update t --max-keys 4 --yes
tenant update t --max-keys 4 --yes
tenant delete t
issuer create i {ISSUER} --yes
issuer update i --add-claim ref=main
issuer update i --add-claim ref=main
issuer delete i
grant create ada --action keys.get --key k --ttl 3600 --grant-id {GRANT}
grant revoke {GRANT}
!token create ada --ttl 1h
token revoke TOKEN
cert revoke --principal {PRINCIPAL}
root rotate
root policy pqc_only
root policy pqc_only
sites add west
sites add west
sites add east
sites move node-1 west
sites move node-1 west
sites prefer west
sites prefer west
sites unlink west east
sites link west east --kme west=a --kme east=b
sites link west east --kme west=a --kme east=b
sites unlink west east
sites remove east
sites remove east
cluster add node-2 --raft-address {ADDRESSES[0]} --rpc-address {ADDRESSES[1]} --site west --no-wait
cluster promote node-1 --no-wait
!cluster add node-3 --raft-address 127.0.0.1:3 --rpc-address 127.0.0.1:4 --site west --no-wait
cluster remove node-3 --no-wait
audit anchor node-1
""".strip().splitlines()


def write_once(path, make):
    """For the little that a job must keep: wrapping is randomized."""
    if not Path(path).exists():
        Path(path).write_bytes(make())
    return Path(path).read_bytes()


def run_command(line):
    done = CliRunner().invoke(main, [*shlex.split(line), "--json"])
    return json.loads(done.stdout) if done.exit_code == 0 else {"failed": done.stderr or repr(done.exception)}


def run_commands(is_first):
    result = {}
    parameters = ""
    Path("k.pub").unlink(missing_ok=True)
    for place, line in enumerate(COMMANDS):
        if not line.startswith("!"):
            token = Path("token").read_text() if "TOKEN" in line else ""
            words = line.replace("PARAMETERS", parameters).replace("TOKEN", token)
            result = run_command(f"{words} --request-id {uuid5(NAMESPACE_OID, str(place))}")
            parameters = result["name"] if "import-parameters" in line else parameters
            yield line, result
        elif line == "!wrap":
            public = Path("k.pub").read_bytes()
            write_once("k.wrapped", lambda: wrap(Method.MLKEM768_AES_KWP, public, bytes(range(32)), parameters))  # noqa: B023
        elif is_first:
            result = run_command(line[1:])
            assert "failed" not in result, result
            if line.startswith("!token"):
                Path("token").write_text(result["name"])


def list_calls(kms, is_first):
    """Yields the name and arguments of each call, and is sent its result."""
    yield "create_key", "k", {"max_staleness": timedelta(), "required_context": NAMES}
    for _ in range(2):
        yield "update_key", "k", {"required_context": NAMES - {"ada"}}
    yield "rotate_key", "k", {}
    for method in ("disable_key", "disable_key", "enable_key", "enable_key"):
        yield method, "k", {}
    for method in ("disable", "disable", "enable", "enable", "destroy", "restore", "compromise", "compromise"):
        yield f"{method}_version", "k", {"version": 1}
    yield "stage_version", "k", {}
    for method in ("validate_version", "validate_version", "activate_version", "activate_version"):
        yield method, "k", {"version": 3}
    yield "stage_version", "k", {}
    yield "abort_version", "k", {"version": 4}
    made = yield "get_import_parameters", "k", {}
    wrapped = write_once("k.wrapped", lambda: wrap(made.method, made.public_key, bytes(range(32)), made.name))
    yield "import_wrapped", made, {"wrapped_material": wrapped}
    yield "create_key", "signer", {"algorithm": "ED25519", "lead_time": 24 * HOUR}
    yield "begin_rotation", "signer", {}
    yield "create_key", "empty", {"skip_initial_version": True}
    for method in ("erase_key", "erase_key", "restore_key", "delete_key"):
        yield method, "empty", {}

    rules = {Rule({"crypto.encrypt", "crypto.decrypt"}, NAMES - {name}, context_keys=NAMES) for name in NAMES}
    claims = {"sub": NAMES}
    issuer = {"url": "https://localhost:1", "audience": "a", "principal": PRINCIPAL, "claims": claims}
    records = (
        ("policy", "p", {"rules": rules}, {"rules": rules, "description": "changed"}),
        ("role", "r", {"principals": NAMES, "policies": {"p"}}, {"principals": NAMES - {"cy"}, "policies": {"p"}}),
        ("tenant", "t", {"principals": NAMES}, {"principals": frozenset(NAMES), "max_keys": 4}),
        ("issuer", "i", issuer, {"add_claims": {"ref": NAMES}}),
    )
    for kind, name, created, updated in records:
        yield f"create_{kind}", name, created
        yield f"update_{kind}", name, updated
        yield f"update_{kind}", name, updated
    for kind, name, *_ in reversed(records):
        yield f"delete_{kind}", name, {}
    lent = {"actions": {"crypto.encrypt", "crypto.decrypt", "crypto.rewrap"}, "keys": {"k", "signer"}}
    grant = yield "create_grant", "ada", {**lent, "context_keys": NAMES, "ttl": HOUR}
    yield "revoke_grant", grant, {}
    token = yield "create_token", "ada", {"ttl": HOUR, "token": TOKEN}
    yield "renew_token", token.record, {"ttl": HOUR}
    yield "revoke_token", token.record, {}
    yield "revoke_certificates", CertificateSelector(principal=PRINCIPAL), {}

    yield "rotate_root", None, {}
    for _ in range(2):
        declared = DeclaredTopology({Site(name) for name in NAMES} | {Site("west", {"node-1"})})
        declared = DeclaredTopology(declared.sites, root_policy=RootPolicy.PQC_ONLY)
        yield "set_topology", declared, {"expected_revision": kms.get_topology().revision, "intent": "sites"}
    yield "add_member", "node-2", {"raft_address": ADDRESSES[0], "rpc_address": ADDRESSES[1], "site": "west"}
    yield "promote_member", "node-1", {}
    if is_first:
        kms.add_member("node-3", "127.0.0.1:3", "127.0.0.1:4", site="west")
    yield "remove_member", "node-3", {}
    yield "anchor_audit", "node-1", {}


def _drop_secret(result):
    return result.member if isinstance(result, Invitation) else getattr(result, "record", result)


def run_calls(is_first):
    sender.MIN_RESPONSES = 1 if sys.argv[3] == "crypto" else sys.maxsize
    with Client(load_profile()) as kms:
        while sys.argv[3] == "crypto" and not any(node.crypto.channel for node in kms._shared.nodes):
            list(kms.list_keys())
        calls = list_calls(kms, is_first)
        result = None
        place = 0
        while True:
            try:
                method, subject, arguments = calls.send(result)
            except StopIteration:
                return
            place += 1
            subjects = () if subject is None else (subject,)
            try:
                result = getattr(kms, method)(*subjects, **arguments, request_id=uuid5(NAMESPACE_OID, str(place)))
            except QkmsError as error:
                yield method, {"failed": str(error)}
            else:
                yield method, plain(_drop_secret(result))


if __name__ == "__main__":
    run = run_commands if sys.argv[1] == "commands" else run_calls
    print(json.dumps(list(run(sys.argv[2] == "first"))))
