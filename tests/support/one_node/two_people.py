"""Plays the second person for a node with approvers."""

import asyncio

from qkms.pki.development import Identity

CAROL = Identity("operator", "carol")
DAVE = Identity("operator", "dave")
APPROVERS = (CAROL.uri, DAVE.uri)


async def run_approved(approver, requester, call):
    """Runs a call of `requester` that needs one approval. Returns its result, and the lines that were shown."""
    ids = asyncio.Queue()
    requester.wait_for_approvals(ids.put_nowait)
    task = asyncio.ensure_future(call)
    task.add_done_callback(lambda _: ids.put_nowait(""))
    asked = await ids.get()
    assert asked, f"nobody was asked to approve {task.result()}"
    shown = await approver.approve(asked)
    return await task, shown.fields


def write_profile(path, node, identity):
    """Writes the profile with which a command calls a LocalNode."""
    profile = node.profile(identity)
    path.parent.mkdir(exist_ok=True)
    path.write_text(
        f'ca = "{profile.ca}"\ncertificate = "{profile.certificate}"\nprivate_key = "{profile.private_key}"\n'
        f'timeout_s = {profile.timeout_s}\n[endpoints]\nnode-1 = "{node.address}"\n'
    )
    return path
