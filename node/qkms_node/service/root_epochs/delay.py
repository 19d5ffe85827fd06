"""The warning that a root epoch is due, but cannot be seeded or activated. Pure."""

from qkms.sentences import add_cause
from qkms_node.service.root_epochs.routes import Routes


def explain_delay(routes: Routes, active_epoch: int, reason: str) -> str:
    """Returns the warning that the next root epoch is waiting; empty if there is nothing to report.

    Only the leader warns, and only if it has a `reason` (`SeedKeys.waiting`). A wait for the first root is not
    reported here, because it has a finding of its own.
    """
    if not reason or not active_epoch or routes.leader != routes.me:
        return ""
    # A reason names a site only if that would stop serving keys, and otherwise its voters.
    sites = sorted({routes.topology.site_of[voter] for voter in routes.find_gaps()}) if routes.has_sites else []
    target = f" for {', '.join(f'site {site}' for site in sites)}" if sites else ""
    return add_cause(f"the next root epoch waits{target}", reason)
