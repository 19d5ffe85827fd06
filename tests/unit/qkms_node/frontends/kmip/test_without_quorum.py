"""A database gets its key from a node that is cut off, within the key's staleness bound."""

from datetime import timedelta

import pytest

from protocols.kmip_node import kmip_node, named
from qkms_node.frontends.kmip.names import Operation, Tag
from qkms_node.frontends.kmip.ttlv import Type

pytestmark = [pytest.mark.node, pytest.mark.slow]


async def test_reads_follow_the_bound_of_each_object(tmp_path):
    async with kmip_node(tmp_path) as kmip:
        short = await kmip.create(named("short"))
        long = await kmip.create(named("long"))
        await kmip.sdk.update_key(long.value, max_staleness=timedelta(hours=1))

        async def list_outcomes(uid, name):
            reads = (Operation.GET, Operation.GET_ATTRIBUTES, Operation.GET_ATTRIBUTE_LIST, Operation.CHECK)
            operations = *((read, uid) for read in reads), (Operation.LOCATE, named(name))
            items = await kmip.send(*operations, option=1)
            return {item.read(Tag.RESULT_MESSAGE, Type.TEXT, "served").rpartition(" ")[2] for item in items}

        kmip.node.replica.cut()
        assert await list_outcomes(short, "short") == {"served"}
        [missing] = await kmip.send((Operation.LOCATE, named("other")))
        assert missing.read(Tag.RESULT_MESSAGE, Type.TEXT).endswith("ask another node (NO_QUORUM)")

        kmip.node.replica._cut_s -= 600
        assert await list_outcomes(short, "short") == {"(TOO_STALE)"}
        assert await list_outcomes(long, "long") == {"served"}
