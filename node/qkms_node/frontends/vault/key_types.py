"""Vault's key types, and the algorithms that they stand for."""

from collections.abc import Mapping
from typing import Any

from qkms.v1 import key_pb2 as pb
from qkms_node.errors import InvalidField

DEFAULT_TYPE = "aes256-gcm96"
TYPES: Mapping[str, Any] = {
    "aes128-gcm96": pb.AES_128_GCM,
    DEFAULT_TYPE: pb.AES_256_GCM,
    "chacha20-poly1305": pb.CHACHA20_POLY1305,
    "hmac": pb.HMAC_SHA256,
    "ed25519": pb.ED25519,
    "ecdsa-p256": pb.ECDSA_P256_SHA256,
    "ecdsa-p384": pb.ECDSA_P384_SHA384,
    "ecdsa-p521": pb.ECDSA_P521_SHA512,
    "rsa-2048": pb.RSA_2048,
    "rsa-3072": pb.RSA_3072,
    "rsa-4096": pb.RSA_4096,
    "ml-dsa": pb.ML_DSA_65,
    "slh-dsa": pb.SLH_DSA_SHA2_128F,
}
"""The algorithm of each type; of a type with parameter sets, the default."""
PARAMETER_SETS: Mapping[str, Mapping[str, Any]] = {
    "ml-dsa": {"44": pb.ML_DSA_44, "65": pb.ML_DSA_65, "87": pb.ML_DSA_87},
    "slh-dsa": {"slh-dsa-sha2-128f": pb.SLH_DSA_SHA2_128F, "slh-dsa-sha2-192f": pb.SLH_DSA_SHA2_192F},
}
NAMES: Mapping[Any, str] = {
    **{algorithm: name for name, algorithm in TYPES.items()},
    **{algorithm: name for name, sets in PARAMETER_SETS.items() for algorithm in sets.values()},
    pb.HMAC_SHA512: "hmac",
    pb.RSA_3072_PSS_SHA256: "rsa-3072",
    pb.RSA_4096_PSS_SHA256: "rsa-4096",
    pb.RSA_3072_OAEP_SHA256: "rsa-3072",
    pb.RSA_4096_OAEP_SHA256: "rsa-4096",
}
"""The type of each algorithm that Vault has one for."""


def find_algorithm(kind: str, parameter_set: str = "") -> Any:
    """The KeyAlgorithm of a type. As in Vault, other types ignore `parameter_set`. Raises InvalidField."""
    if kind not in TYPES:
        raise InvalidField("type", f"is {kind[:40]!r}, an unknown key type; the types are {', '.join(TYPES)}")
    sets = PARAMETER_SETS.get(kind)
    if sets is None or not parameter_set:
        return TYPES[kind]
    if parameter_set not in sets:
        raise InvalidField("parameter_set", f"is {parameter_set[:40]!r}; {kind} has {', '.join(sets)}")
    return sets[parameter_set]


def name_type(algorithm: str) -> str:
    """The type of a key, from the name of its algorithm."""
    return NAMES.get(pb.KeyAlgorithm.Value(algorithm), "other")


def name_parameter_set(algorithm: str) -> str:
    """The parameter set of a key; empty if its type has none."""
    sets = PARAMETER_SETS.get(name_type(algorithm), {})
    return next((name for name, value in sets.items() if value == pb.KeyAlgorithm.Value(algorithm)), "")
