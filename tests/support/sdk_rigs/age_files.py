"""Encrypts, decrypts and assembles age files in memory."""

import io
import os

from qkms_client.age.files import encrypt_file
from qkms_client.age.recipients import AAD, build_stanza


def sealed(kms, plain, key="backups", **options):
    target = io.BytesIO()
    kms.seal_file(key, io.BytesIO(plain), target, **options)
    return target.getvalue()


def opened(kms, content, **options):
    target = io.BytesIO()
    kms.open_file(io.BytesIO(content), target, **options)
    return target.getvalue()


FILE_KEY = os.urandom(16)


def wrap(client, key):
    return build_stanza(key, client.encrypt(key, FILE_KEY, aad=AAD).ciphertext)


def build_file(*stanzas):
    target = io.BytesIO()
    encrypt_file(io.BytesIO(b"plain"), target, FILE_KEY, stanzas, False, abs)
    return target.getvalue()
