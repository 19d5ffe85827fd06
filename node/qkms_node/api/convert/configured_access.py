"""Converts the access that node.toml gives, for the status."""

from qkms.access_patterns import EXTERNAL
from qkms.v1 import cluster_pb2 as pb
from qkms_node.config.node import Config


def describe_access(config: Config) -> pb.ConfiguredAccess:
    """Returns the configured rules, administrators and approvers, and the principals that other CAs may issue."""
    foreign = [f"spiffe://{domain.name}/*" for domain in config.tls.trust_domains]
    for name, section in (*config.listener_sections, ("metrics", config.metrics)):
        if section is not None and section.client_ca is not None:
            namespace = section.client_namespace or name.rpartition(".")[2]
            foreign += (f"{EXTERNAL}{namespace}/{pattern}" for pattern in section.client_names or ("*",))
    rules = (
        pb.ConfiguredRule(principals=r.principals, actions=r.actions, keys=r.keys, allow=r.effect == "allow")
        for r in config.access.rules
    )
    return pb.ConfiguredAccess(
        rules=rules, admins=config.access.admin, foreign_principals=foreign, approvers=config.access.approvers
    )
