"""Frontends: each decodes the requests of one protocol for `api.pipeline`, and encodes the responses."""
