"""A member of the cluster, as a node names it to clients."""

from qkms.v1 import cluster_pb2, enrol_pb2
from qkms_client.profile.values import is_address, is_site
from qkms_client.types.frozen import frozen


@frozen
class Endpoint:
    """A member of the cluster.

    Attributes:
        address: The address that it advertises.
        serves: Whether it holds the active root.
        enrol_address: The address of its enrolment listener. It is empty if there is none, and None until the node
            itself has reported it.
        site: Its site. It is empty if it has none, and None if the list of members does not say.
    """

    address: str
    witness: bool = False
    serves: bool = True
    joined: bool = True
    enrol_address: str | None = None
    site: str | None = None
    is_site_declared: bool = False


def read_endpoints(response: cluster_pb2.ListEndpointsResponse | enrol_pb2.LoginResponse) -> dict[str, Endpoint]:
    """The members by id."""
    return {
        one.node_id: Endpoint(
            one.address,
            one.witness,
            one.holds_root,
            one.joined,
            one.enrol_address if is_address(one.enrol_address) else "" if one.HasField("enrol_address") else None,
            one.site if is_site(one.site) else "" if one.HasField("site") else None,
            one.site_declared,
        )
        for one in response.endpoints
    }
