"""Field types of a node's configuration, and its error."""

from typing import Annotated

import msgspec

from qkms.key_ids import BASIC_NAME

Name = Annotated[str, msgspec.Meta(pattern=f"^{BASIC_NAME}$")]
Address = Annotated[str, msgspec.Meta(pattern=r"^(\[[0-9a-fA-F:.]+\]|[^:\s]+):[0-9]{1,5}$")]
KmeName = Annotated[str, msgspec.Meta(min_length=1, max_length=128)]
Milliseconds = Annotated[int, msgspec.Meta(ge=1, le=3_600_000)]
Fraction = Annotated[float, msgspec.Meta(ge=0, le=1)]


class ConfigError(Exception):
    """The configuration cannot be used; the message names the file and the field."""

    code = "CONFIG_INVALID"


class Section(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Base class of all sections."""
