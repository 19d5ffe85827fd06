"""What another tool could sign with the key of an ML-DSA CA, although `Authority` refuses to."""

from datetime import UTC, datetime, timedelta

from qkms.pki.algorithms import ML_DSA, P256, generate_key, hash_for
from qkms.pki.authority import _build_ca
from qkms.pki.chains import to_pem
from qkms.pki.leaf import build_name, private_pem, sign_leaf

WEAKENED = {"leaf": [P256], "intermediate": [P256, ML_DSA], "leaf under an intermediate": [ML_DSA, P256]}
"""By what is classical, the algorithms below the root."""


def sign_chain(root, subject, algorithms):
    """Returns a certificate with its chain, and its key, as PEM. The last of `algorithms` is that of the leaf."""
    period = datetime.now(UTC) - timedelta(hours=1), datetime.now(UTC) + timedelta(days=30)
    issuer = root.certificate
    signer = root._key
    chain = []
    for number, algorithm in enumerate(algorithms[:-1]):
        key = generate_key(algorithm)
        builder = _build_ca(build_name(f"other tool {number}"), key.public_key(), *period, None)
        issuer = builder.issuer_name(issuer.subject).sign(signer, hash_for(signer))
        signer = key
        chain.insert(0, issuer)
    key = generate_key(algorithms[-1])
    leaf = sign_leaf(issuer, signer, key.public_key(), build_name(subject.common_name), subject.names(), *period)
    return to_pem([leaf, *chain]), private_pem(key)
