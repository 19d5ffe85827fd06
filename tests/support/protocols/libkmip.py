"""Calls libkmip, the C client, as Debian builds it into Ceph's gateway; no registry has the library alone.

Run it as a program, which keeps Ceph's libraries out of the test process. It prints the result of one operation:
libkmip.py ADDRESS CA CERTIFICATE PRIVATE_KEY (create BITS NAME | get UID | destroy UID)
"""

import sys
from ctypes import (
    CDLL,
    POINTER,
    Structure,
    addressof,
    byref,
    c_char_p,
    c_int,
    c_long,
    c_size_t,
    c_void_p,
    pointer,
    string_at,
)

LIBRARY = "libradosgw.so.2"
NAME, ALGORITHM, LENGTH, USAGE_MASK = 1, 3, 4, 18
"""As Ceph's fork numbers the attributes."""
AES = 3
ENCRYPT_AND_DECRYPT = 0x0C
UNINTERPRETED_TEXT = 1
PEM = 1
VERIFY_PEER = 1
SET_CONNECT = 100


class Text(Structure):
    _fields_ = (("value", c_char_p), ("size", c_size_t))


class Name(Structure):
    _fields_ = (("value", POINTER(Text)), ("type", c_int))


class Attribute(Structure):
    _fields_ = (("type", c_int), ("index", c_int), ("value", c_void_p))


class Template(Structure):
    _fields_ = (
        ("names", c_void_p),
        ("name_count", c_size_t),
        ("attributes", POINTER(Attribute)),
        ("attribute_count", c_size_t),
    )


def connect(library, address, ca, certificate, private_key):
    """Returns a BIO of the OpenSSL that the library is linked to."""
    for function in (library.TLS_client_method, library.SSL_CTX_new, library.BIO_new_ssl_connect):
        function.restype = c_void_p
    context = c_void_p(library.SSL_CTX_new(c_void_p(library.TLS_client_method())))
    assert library.SSL_CTX_use_certificate_chain_file(context, certificate) == 1
    assert library.SSL_CTX_use_PrivateKey_file(context, private_key, PEM) == 1
    assert library.SSL_CTX_load_verify_locations(context, ca, None) == 1
    library.SSL_CTX_set_verify(context, VERIFY_PEER, None)
    bio = c_void_p(library.BIO_new_ssl_connect(context))
    assert library.BIO_ctrl(bio, SET_CONNECT, c_long(0), address) == 1
    return bio


def create(library, bio, bits, name):
    values = {
        ALGORITHM: c_int(AES),
        LENGTH: c_int(int(bits)),
        USAGE_MASK: c_int(ENCRYPT_AND_DECRYPT),
        NAME: Name(pointer(Text(name, len(name))), UNINTERPRETED_TEXT),
    }
    attributes = (Attribute * len(values))(*((kind, -1, addressof(value)) for kind, value in values.items()))
    template = Template(None, 0, attributes, len(values))
    uid = c_void_p()
    size = c_int()
    require_success(library.kmip_bio_create_symmetric_key(bio, byref(template), byref(uid), byref(size)))
    return string_at(uid, size.value).decode()


def get(library, bio, uid):
    key = c_void_p()
    size = c_int()
    require_success(library.kmip_bio_get_symmetric_key(bio, uid, len(uid), byref(key), byref(size)))
    return string_at(key, size.value).hex()


def destroy(library, bio, uid):
    require_success(library.kmip_bio_destroy_symmetric_key(bio, uid, len(uid)))
    return "destroyed"


def require_success(status):
    """Negative: libkmip could not send the request, or read the response. Positive: the Result Status."""
    if status:
        sys.exit(f"status {status}")


if __name__ == "__main__":
    loaded = CDLL(LIBRARY)
    arguments = [each.encode() for each in sys.argv[1:]]
    operation = {b"create": create, b"get": get, b"destroy": destroy}[arguments[4]]
    sys.stdout.write(operation(loaded, connect(loaded, *arguments[:4]), *arguments[5:]))
