"""Commands on the topology."""

from qkms_node.ledger.command import Command, Mutation
from qkms_node.ledger.facts import Facts, Restore, Room, Safeguard
from qkms_node.ledger.sites.records import AttachmentRecord, DeclarationRecord


class DeclareTopology(Mutation, frozen=True, tag="declare_topology"):
    """Replaces the declared topology, if `declaration.revision` is still the revision of the current one.

    The command cannot change which members are witnesses.
    """

    declaration: DeclarationRecord

    FACTS = Facts(since=7, room=Room.REQUEST, restore=Restore.LISTED, safeguard=Safeguard.NONE, detail=())


class BootstrapTopology(Command, frozen=True, tag="bootstrap_topology"):
    """Records the declaration of a configuration file, unless there is one already."""

    declaration: DeclarationRecord

    FACTS = Facts(since=7, room=Room.NONE, restore=Restore.IGNORED, safeguard=Safeguard.NONE, detail=())


class ReportAttachment(Command, frozen=True, tag="report_attachment"):
    """Records what a node knows about its KMEs."""

    attachment: AttachmentRecord

    @property
    def node_id(self) -> str:
        """The resource in the audit record."""
        return self.attachment.node_id

    FACTS = Facts(since=7, room=Room.NONE, restore=Restore.IGNORED, safeguard=Safeguard.NONE, detail=())
