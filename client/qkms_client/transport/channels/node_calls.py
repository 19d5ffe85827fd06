"""Calls the EnrolService of one node, on a connection of its own: such calls are weeks apart."""

from collections.abc import Collection, Iterator
from contextlib import contextmanager
from functools import partial

import grpc

from qkms.tls.node_identity import node_certificate
from qkms.v1 import enrol_pb2_grpc
from qkms_client.profile import Profile
from qkms_client.transport.channels.balancers import find_new_node
from qkms_client.transport.channels.channel_options import options
from qkms_client.transport.failures.status import error_of_call
from qkms_client.transport.failures.upgrades import unless_too_old
from qkms_client.transport.process.forking import CALLS
from qkms_client.transport.process.greenlets import open_channel


def check_node(profile: Profile, address: str, known: Collection[str] = ()) -> str:
    """Returns the certificate of a node at the address, if possible one that is not `known`. Raises NotANode."""
    ca = profile.read_tls()[0]
    check = partial(node_certificate, address, ca, profile.certificate, profile.private_key, proxy=profile.proxy)
    return find_new_node(check, known, profile.attempt_timeout_s)


@contextmanager
def open_enrol_service(
    profile: Profile, address: str, known: Collection[str] = ()
) -> Iterator[enrol_pb2_grpc.EnrolServiceStub]:
    """Yields the stub. Raises NotANode, and a QkmsError for a failed call.

    It trusts the `known` results of `check_node`. Without any, it makes that check itself.
    """
    known = known or [check_node(profile, address)]
    _, certificate, private_key = profile.read_tls()
    credentials = grpc.ssl_channel_credentials("".join(known).encode(), private_key, certificate)
    with open_channel(address, credentials, options(profile.proxy)) as channel, CALLS:
        try:
            yield enrol_pb2_grpc.EnrolServiceStub(channel)
        except grpc.RpcError as error:
            raise unless_too_old(error_of_call(error), "this method of EnrolService") from None
