"""Writes a pause image, and the images of qkms and rclone, which share a layer that the guest's `init` fills.

Usage: pack_images.py CATATONIT ARCHIVE
"""

import hashlib
import io
import json
import sys
import tarfile
from pathlib import Path


def pack(files):
    with tarfile.open(fileobj=(out := io.BytesIO()), mode="w") as archive:
        for name, data in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(data)
            entry.mode = 0o755
            archive.addfile(entry, io.BytesIO(data))
    return out.getvalue()


QKMS = {
    "Env": ["PATH=/opt/qkms/bin:/usr/local/bin:/usr/bin:/bin"],
    "User": "65532:65532",
    "WorkingDir": "/var/lib/qkms",
    "Volumes": {"/var/lib/qkms": {}},
    "Entrypoint": ["qkms-node"],
    "Cmd": ["serve", "--config", "/var/lib/qkms/node.toml"],
}
files = {}
manifest = []
for name, layer, config in (
    ("pause", pack({"pause": Path(sys.argv[1]).read_bytes()}), {"Entrypoint": ["/pause", "-P"]}),
    ("qkms", pack({"fill-me": b""}), QKMS),
    ("rclone", pack({"fill-me": b""}), {"Env": ["PATH=/opt/rclone"], "Entrypoint": ["rclone"]}),
):
    rootfs = {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]}
    files[f"{name}.tar"] = layer
    files[f"{name}.json"] = json.dumps(
        {"architecture": "amd64", "os": "linux", "config": config, "rootfs": rootfs}
    ).encode()
    manifest.append(
        {"Config": f"{name}.json", "Layers": [f"{name}.tar"], "RepoTags": [f"localhost/{name}:{n}" for n in "12"]}
    )
Path(sys.argv[2]).write_bytes(pack(files | {"manifest.json": json.dumps(manifest).encode()}))
