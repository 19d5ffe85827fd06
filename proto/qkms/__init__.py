"""The qkms protocol: gRPC stubs, file formats, and the cryptography shared by clients and nodes."""

from qkms import aliases

aliases.install()
