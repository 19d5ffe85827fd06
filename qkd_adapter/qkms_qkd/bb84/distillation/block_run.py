"""Runs one block at either party: opens the channel, runs the steps, and tells the peer if the block is discarded.

`alice` and `bob` define the steps. The transport carries this block only.

To open a block, both parties list their authentication slots, and Alice chooses one that they share. These
messages are unauthenticated when they arrive; the first tags of the block cover them. A forger can make a block
fail and spend its slot, which cutting the channel does as well. A party that has confirmed those tags knows which
slots the other party really holds, and drops the rest (`AuthenticationKeys.keep_only`).
"""

from collections.abc import Awaitable, Callable

from qkms_qkd.bb84.distillation.authentication import AuthenticationKeys
from qkms_qkd.bb84.distillation.block import Block
from qkms_qkd.bb84.distillation.channel import AuthenticatedChannel, Transport, decode_expected, discard
from qkms_qkd.bb84.distillation.errors import AuthenticationKeyExhausted, BlockDiscarded
from qkms_qkd.bb84.distillation.messages import Slots, encode


async def run_block(
    transport: Transport,
    open_channel: Callable[[], Awaitable[tuple[AuthenticatedChannel, list[int]]]],
    steps: Callable[[Block, AuthenticatedChannel, list[int]], Awaitable[None]],
) -> Block:
    """Opens the channel with `open_channel`, which also returns the peer's slots, and fills in the block with
    `steps`.

    A discarded block holds the reason. Raises AuthenticationKeyExhausted.
    """
    block = Block()
    try:
        channel, peers_slots = await open_channel()
        try:
            await steps(block, channel, peers_slots)
        finally:
            block.sent_bytes = channel.sent_bytes
            block.sent_frames = channel.sent_frames
    except BlockDiscarded as reason:
        block.discarded = reason
        if reason.code != "PEER_DISCARDED":
            await discard(transport, reason)
    except AuthenticationKeyExhausted as reason:
        await discard(transport, BlockDiscarded("AUTHENTICATION_KEY_NOT_SHARED", str(reason)))
        raise
    return block


async def open_as_alice(transport: Transport, keys: AuthenticationKeys) -> tuple[AuthenticatedChannel, list[int]]:
    """Returns the channel of this block and Bob's slots. Raises BlockDiscarded, AuthenticationKeyExhausted."""
    held = keys.held()
    frame = await transport.receive()
    bobs = decode_expected(frame, (Slots,)).held
    shared = [slot for slot in held if slot in set(bobs)]
    if not shared:
        raise BlockDiscarded(
            "AUTHENTICATION_KEY_NOT_SHARED",
            "the ends have no authentication key in common; if this persists, give both a new pre-shared secret",
        )
    response = encode(Slots(held, shared[0]))
    await transport.send(response)
    own = keys.take(shared[0])
    return AuthenticatedChannel(transport, own.alice, own.bob, response, frame, tags_first=False), bobs


async def open_as_bob(transport: Transport, keys: AuthenticationKeys) -> tuple[AuthenticatedChannel, list[int]]:
    """Returns the channel of this block and Alice's slots. Raises BlockDiscarded, AuthenticationKeyExhausted."""
    hello = encode(Slots(keys.held()))
    await transport.send(hello)
    frame = await transport.receive()
    response = decode_expected(frame, (Slots,))
    if response.chosen not in keys.held():
        raise BlockDiscarded(
            "MESSAGE_MALFORMED", "the other party chose an authentication key that is not held here"
        )
    own = keys.take(response.chosen)
    return AuthenticatedChannel(transport, own.bob, own.alice, hello, frame, tags_first=True), response.held
