"""The machines of the cluster, and what its owners must be able to rely on at each moment."""

import re
import shutil

from runbooks.walkthrough import read_blocks

WITNESS = "cloud-1"
APPROVERS = ("alice", "bob", "carol")
VENDOR_CA = "vendor.pem"


class ProtectedCluster:
    """The operator's machine is `folder`, which also has the folders of the services and of other people.

    Attributes:
        nodes: The number of each member's host, by id. Host N has the address 10.0.0.N.
        names: What this cluster has in place of the pages' example names.
        ciphertexts: All that `shop` has encrypted, by key and plaintext.
        transit: The ciphertexts from Vault's API.
        objects: The keys that a KMIP client has created, by id.
        excluded: The folders of the certificates that must not work, each with a pattern for its refusal.
        shares: Three of the present recovery shares, as their holders would type them.
        old_shares: The same of the set before them.
        retired_ca: The content of retired.pem, once the CA has been replaced.
    """

    def __init__(self, shell, hosts, memory, cleanup):
        self.shell = shell
        self.hosts = hosts
        self.backups = memory / "backups"
        self.cleanup = cleanup
        self.folder = shell.folder
        self.nodes = {"west-1": 1, "east-1": 2, WITNESS: 3}
        self.names = {"/media/safe": "safe"}
        self.service = None
        self.ciphertexts = {}
        self.transit = []
        self.objects = {}
        self.excluded = {}
        self.shares = ""
        self.old_shares = ""
        self.retired_ca = ""

    @property
    def serving(self):
        """The members that serve keys."""
        return [node for node in self.nodes if node != WITNESS]

    def read(self, page, heading, names=None):
        """Returns the blocks of a section, with this cluster's names. A page without a folder is in `operate`."""
        names = self.names | (names or {})
        pattern = "|".join(map(re.escape, sorted(names, key=len, reverse=True)))
        blocks = read_blocks(f"{page}.md" if "/" in page else f"operate/{page}.md", heading)
        return [re.sub(pattern, lambda found: names[found[0]], block) for block in blocks]

    def follow(self, page, heading, names=None, **options):
        """Types all blocks of a section on the operator's machine, and returns their output."""
        return self.shell.run("".join(self.read(page, heading, names)), **options)

    def type_at(self, node, block, status=0):
        """Types commands in the home folder of a node's host."""
        return self.hosts.type(self.nodes[node], f"cd\n{self.shell.localize(block)}", status)

    def locate_home(self, node):
        return self.hosts.locate_data(self.nodes[node]).parent

    def address(self, node):
        return self.shell.localize(f"10.0.0.{self.nodes[node]}")

    def steal(self, name, certificate, key):
        """Copies a certificate and its key, which the stage must then revoke."""
        (thief := self.folder / "thieves" / name).mkdir(parents=True)
        shutil.copy(self.folder / certificate, thief / f"{name}.pem")
        shutil.copy(self.folder / key, thief / f"{name}.key")
        self.excluded[f"thieves/{name}"] = "revoked"

    def steal_from(self, node):
        """Copies the certificate and key of a node that is about to leave."""
        self.type_at(node, f"cp /var/lib/qkms/{node}/node.pem /etc/qkms/{node}/node.key .")
        self.steal(node, self.locate_home(node) / "node.pem", self.locate_home(node) / "node.key")

    def hand_out_shares(self, folder):
        """Gives the new shares to their holders, and keeps no copy."""
        files = sorted((self.folder / folder).glob("recovery-*.txt"))
        assert len(files) == 5
        self.old_shares = self.shares
        self.shares = "".join(file.read_text() for file in files[:3])
        for file in files:
            file.unlink()
