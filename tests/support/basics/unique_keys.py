"""Creates keys with unique ids, for tests that share a node."""

from uuid import uuid4


def create_key(kms, algorithm="AES_256_GCM", *, prefix="key", **settings):
    return kms.create_key(f"{prefix}-{uuid4().hex[:12]}", algorithm=algorithm, **settings).key_id
