"""Every proto file has the options that protoc needs for other languages."""

from importlib import import_module
from pathlib import Path

import pytest

PROTO = Path(__file__).parents[3] / "proto"


@pytest.mark.parametrize("path", sorted(PROTO.glob("qkms/*/*.proto")), ids=lambda path: path.name)
def test_options_follow_the_path(path):
    folder = path.parent.name
    options = import_module(f"qkms.{folder}.{path.stem}_pb2").DESCRIPTOR.GetOptions()
    assert options.go_package == {"v1": "qkms.invalid/qkms/v1;qkmsv1"}.get(
        folder, f"qkms.invalid/qkms/{folder};kmsv2"
    )
    assert (options.java_package, options.java_multiple_files) == (f"qkms.{folder}", True)
    assert options.java_outer_classname == path.stem.title().replace("_", "") + "Proto"
    assert options.csharp_namespace == f"Qkms.{folder.title()}"
    assert options.objc_class_prefix
