"""Signs requests for certificates of the cluster's keys."""

from qkms_node.errors import InvalidField
from qkms_node.keys.algorithms import SIGNATURES
from qkms_node.keys.certificate_requests import HASHES, read_template, sign_request
from qkms_node.keys.errors import InputRefused
from qkms_node.service.crypto.admission import KeyUseCases

_SCHEMES = {algorithm: SIGNATURES[algorithm] for algorithm in HASHES}


class CertificateRequests(KeyUseCases):
    """Signs certificate requests with the cluster's keys. This needs `crypto.sign`, like any other signature."""

    def sign(self, principal: str, key_id: str, number: int, template: str) -> tuple[str, str]:
        """Returns the request in PEM, and the key's algorithm. `number` 0: primary. Raises QkmsError."""
        selection, _ = self._admit(principal, "crypto.sign", key_id, number, None)
        used = self._versions.to_protect_with(selection, _SCHEMES, "sign a certificate request")
        if used.key.transit and used.key.transit.derived:
            raise InvalidField("name", "is a derived key, which has a public key for each context")
        algorithm = used.key.algorithm
        try:
            arguments = algorithm, used.material, read_template(template)
            return self._compute(principal, used, "sign", sign_request, *arguments), algorithm
        except InputRefused as error:
            raise InvalidField(error.field, error.problem) from error
