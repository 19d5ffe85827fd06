"""Saves node folders and restores them later, like a virtual machine that is reverted to a snapshot."""

import shutil

from qkms_chaos.faults.network import Unsupported
from qkms_dev.cluster.layout import Layout


class DiskImages:
    """One image per node. The node must be down while its image is saved or restored."""

    def __init__(self, layout: Layout) -> None:
        self._layout = layout

    def keep(self, node: str) -> None:
        """Saves the current contents of the node's folder."""
        image = self._layout.folder / "images" / node
        shutil.rmtree(image, ignore_errors=True)
        shutil.copytree(self._layout.home(node), image)

    def put_back(self, node: str) -> None:
        """Restores the saved folder of the node. Raises Unsupported if there is none."""
        image = self._layout.folder / "images" / node
        if not image.exists():
            raise Unsupported(f"there is no saved disk image of {node}")
        shutil.rmtree(self._layout.home(node))
        shutil.copytree(image, self._layout.home(node))
