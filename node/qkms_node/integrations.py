"""An alias of `qkms_node.frontends`, for programs that look up the HTTP routes under the name in release 0.1.0."""

import sys

from qkms_node import frontends

sys.modules[__name__] = frontends
