"""Converts a topology to the plan that the planner evaluates. Pure."""

import re

from qkms_qkd.plan.file import ClusterSection, LinkDevices, LinkSection, NetworkPlan
from qkms_qkd.topology.file import TopologyFile


def build_plan(topology: TopologyFile) -> NetworkPlan:
    """Returns the plan; its links are the topology's `fibres`, in their order."""
    shared = ("km", *LinkDevices.__struct_fields__)
    links = [
        LinkSection(sites=topology.find_sites(link), **{name: getattr(link, name) for name in shared})
        for link in topology.fibres
    ]
    cluster = ClusterSection(
        sites=[site.id for site in topology.sites if topology.list_holders(site.id)],
        root_epochs_per_day=topology.cluster.root_epochs_per_day,
        link_keys_per_day=topology.cluster.link_keys_per_day,
        max_stock_age_ms=topology.cluster.max_stock_age_ms,
    )
    return NetworkPlan(
        sites=topology.sites, links=links, devices=topology.devices, cluster=cluster, consumers=topology.consumers
    )


def renumber_link(topology: TopologyFile, message: str) -> str:
    """Changes `links[N]` at the start of a message from the plan's numbering to the topology's.

    They differ because the plan has only the links with a fibre of their own.
    """
    numbers = [i for i, link in enumerate(topology.links) if link.km is not None]
    return re.sub(r"^links\[(\d+)\]", lambda found: f"links[{numbers[int(found[1])]}]", message)
