"""Calls the EnrolService of one node, on a connection of its own: such calls are weeks apart."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import grpc

from qkms.tls.node_identity import node_certificate
from qkms.v1 import enrol_pb2_grpc
from qkms_client.profile import Profile
from qkms_client.transport.channel_options import options
from qkms_client.transport.forking import CALLS
from qkms_client.transport.status import error_of


@contextmanager
def open_enrol_service(profile: Profile, address: str) -> Iterator[enrol_pb2_grpc.EnrolServiceStub]:
    """Yields the stub. Raises NotANode, and a QkmsError for a failed call."""
    ca, certificate, private_key = profile.read_tls()
    seen = node_certificate(
        address, ca, profile.certificate, profile.private_key, profile.attempt_timeout_s, profile.proxy
    )
    credentials = grpc.ssl_channel_credentials(seen.encode(), private_key, certificate)
    with CALLS, grpc.secure_channel(address, credentials, options(profile.proxy)) as channel:
        try:
            yield enrol_pb2_grpc.EnrolServiceStub(channel)
        except grpc.RpcError as error:
            failed: Any = error  # also a grpc.Call, which its type does not show
            raise error_of(failed.code(), failed.details(), failed.trailing_metadata() or ()) from None
