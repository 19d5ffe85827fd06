"""The algorithms, grouped by purpose. One that only a newer node knows is in no group."""

from qkms_client.types.enums import Algorithm


def _select(*prefixes: str) -> frozenset[str]:
    return frozenset(each for each in Algorithm if each.startswith(prefixes))


_RSA_GENERAL = {Algorithm.RSA_2048, Algorithm.RSA_3072, Algorithm.RSA_4096}

SYMMETRIC = _select("AES_", "CHACHA20_")
MACS = _select("HMAC_")
SIGNATURES = _select("ED25519", "ECDSA_", "RSA_3072_PSS", "RSA_4096_PSS", "ML_DSA_", "SLH_DSA_") | _RSA_GENERAL
PUBLIC_KEY_ENCRYPTION = _select("RSA_3072_OAEP", "RSA_4096_OAEP") | _RSA_GENERAL
KEMS = _select("ML_KEM_", "X25519MLKEM")

ENCRYPTION = SYMMETRIC | PUBLIC_KEY_ENCRYPTION
WITH_PUBLIC_KEY = SIGNATURES | PUBLIC_KEY_ENCRYPTION | KEMS
