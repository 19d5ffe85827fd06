"""A job that starts again repeats its calls with the same request ids, and knows nothing else of its first run."""

from datetime import timedelta
from functools import partial
from uuid import uuid4

import pytest

from qkms_chaos.simulation.cluster.configuration import OPERATOR, get_member
from qkms_client import VersionState, errors
from simulations.directed import simulated, wait_for_root

pytestmark = [pytest.mark.node, pytest.mark.slow]

HOUR = timedelta(hours=1)


class Job:
    """Gives each step of a run the request id that it had in the first run."""

    def __init__(self):
        self.ids = [uuid4() for _ in range(30)]

    async def run(self, steps):
        return [await step(request_id=request) for step, request in zip(steps, self.ids, strict=False)]


def list_key_steps(kms):
    return [
        partial(kms.create_key, "k", max_staleness=timedelta()),
        partial(kms.rotate_key, "k"),
        partial(kms.stage_version, "k"),
        partial(kms.abort_version, "k", 3),
        partial(kms.stage_version, "k"),
        partial(kms.validate_version, "k", 4),
        partial(kms.activate_version, "k", 4),
        partial(kms.activate_version, "k", 4),
        partial(kms.rotate_key, "k"),
        partial(kms.get_import_parameters, "k"),
        partial(kms.create_grant, "other", actions=["keys.get"], keys=["k"], ttl=HOUR),
        partial(kms.create_token, "other", ttl=HOUR, token="t" * 40),
    ]


@simulated(policy="pqc_only")
async def test_every_step_is_replayed_at_every_node(sim):
    job = Job()
    await job.run(list_key_steps(sim.operator))
    await sim.operator.rotate_key("k")
    effects = dict(sim.truth.effects)
    for host in sim.members:
        results = await job.run(list_key_steps(sim.connect(OPERATOR, [host.name], pin_endpoints=True)))
        assert all(getattr(result, "record", result).replayed for result in results)
        assert [results[step].version.version for step in (1, 6, 7, 8)] == [2, 4, 4, 5]
    assert sim.truth.effects == effects


@simulated(policy="pqc_only")
async def test_steps_are_replayed_after_the_key_is_deleted(sim):
    kms = sim.operator
    job = Job()
    await job.run(list_key_steps(kms))
    await kms.disable_version("k", 5)
    for number in (1, 2, 4, 5):
        await kms.destroy_version("k", number, grace=timedelta())
    await sim.retry(partial(kms.delete_key, "k"))
    assert all(getattr(result, "record", result).replayed for result in await job.run(list_key_steps(kms)))
    with pytest.raises(errors.KeyDeleted):
        await kms.rotate_key("k")


@simulated(nodes=1, policy="pqc_only")
async def test_a_rotation_after_many_aborted_versions_is_replayed(sim):
    kms = sim.operator
    request = uuid4()
    await kms.create_key("k")
    for _ in range(110):
        await kms.abort_version(await kms.stage_version("k"))
    first = await kms.rotate_key("k", request_id=request)
    assert (await kms.rotate_key("k", request_id=request)).version.version == first.version.version == 112


@simulated(policy="pqc_only")
async def test_another_request_with_the_id_is_refused(sim):
    kms = sim.operator
    request = uuid4()
    for key in "ab":
        await kms.create_key(key)
    await kms.rotate_key("a", request_id=request)
    with pytest.raises(errors.RequestIdReused, match="already taken effect, with expected_primary_version 1"):
        await kms.rotate_key("a", expected_primary_version=2, request_id=request)
    for other in (partial(kms.rotate_key, "b"), partial(kms.rotate_key, "a", immediately=True), kms.rotate_root):
        with pytest.raises(errors.RequestIdReused) as refused:
            await other(request_id=request)
        assert not {"expected_primary_version", "expected_epoch"} & refused.value.metadata.keys()
    assert [sim.truth.latest.keys[key].primary for key in "ab"] == [2, 1]


@simulated(policy="pqc_only")
async def test_a_rotation_of_the_root_is_replayed(sim):
    request = uuid4()
    await sim.operator.rotate_root(request_id=request)
    await wait_for_root(sim, 2)
    await sim.operator.rotate_root()
    await wait_for_root(sim, 3)
    again = await sim.operator.rotate_root(request_id=request)
    assert (again.replayed, again.expected_epoch) == (True, 1)
    assert not await sim.wait_until(lambda: sim.truth.active_epoch > 3, seconds=10)


@simulated(policy="pqc_only", spares=1)
async def test_secrets_are_returned_once_and_stay_valid(sim):
    kms = sim.operator
    new = get_member("node-4")
    request = uuid4()
    add = partial(kms.add_member, new.id, new.raft_address, new.rpc_address, request_id=request)
    assert (await add()).token
    revision = sim.truth.effects[str(request)]
    again = await add()
    assert (again.replayed, again.token, sim.truth.effects[str(request)]) == (True, "", revision)

    create = partial(kms.create_token, "other", ttl=HOUR, request_id=uuid4())
    await create()
    with pytest.raises(errors.RequestIdReused, match="pass `token`"):
        await create()


async def activate(kms):
    await kms.create_key("k", max_staleness=timedelta())
    await kms.activate_version(await kms.validate_version(await kms.stage_version("k")))


@simulated(policy="pqc_only")
async def test_validation_can_be_repeated_after_the_activation(sim):
    kms = sim.operator
    await activate(kms)
    assert (await kms.validate_version("k", 2)).state is VersionState.ACTIVE
    await kms.rotate_key("k")
    assert (await kms.validate_version("k", 2)).state is VersionState.DEACTIVATED
    await kms.compromise_version("k", 2)
    for compromised_or_never_validated in (2, 3):
        with pytest.raises(errors.IllegalTransition):
            await kms.validate_version("k", compromised_or_never_validated)
