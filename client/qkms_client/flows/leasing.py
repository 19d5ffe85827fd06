"""LeaseKey: the key of one context, for use in this process."""

from qkms.v1 import crypto_pb2 as pb
from qkms_client.lease_book import Context, Lease
from qkms_client.transport.call import Rules, call
from qkms_client.transport.flow import Flow


def lease(
    rules: Rules, name: str, version: int, context: Context, timeout: float | None
) -> Flow[pb.LeaseKeyResponse]:
    """Asks for a key."""
    request = pb.LeaseKeyRequest(name=name, version=version, context=dict(context))
    return (yield from call(rules, request, pb.LeaseKeyResponse, timeout=timeout))


def renew(rules: Rules, held: Lease, uses: tuple[int, int], timeout: float | None) -> Flow[pb.LeaseKeyResponse]:
    """Renews a lease and reports its uses (encrypted, decrypted). Without a check value, fetches the key again."""
    request = pb.LeaseKeyRequest(
        name=held.name,
        version=held.version,
        context=dict(held.context),
        held=bool(held.check_value),
        check_value=held.check_value,
        encrypted=uses[0],
        decrypted=uses[1],
    )
    return (yield from call(rules, request, pb.LeaseKeyResponse, timeout=timeout))
