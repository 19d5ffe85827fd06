"""A client guesses why a node has closed the connection after seeing its certificate."""

import ssl

from qkms.pki.development import DevelopmentPki, Identity
from qkms.pki.refusals import explain_refusal


def test_a_valid_certificate_of_the_nodes_own_ca_points_to_the_nodes_clock(tmp_path):
    own, other = (DevelopmentPki(tmp_path / name) for name in ("own", "other"))
    node = own.issue(Identity("node", "node-1"))
    chain = [ssl.PEM_cert_to_DER_cert(node.certificate.read_text())]
    clients = [pki.issue(Identity("operator", "alice")) for pki in (own, other)]
    trusted = b"".join(each.ca.read_bytes() for each in clients)
    same, foreign = (explain_refusal(each.certificate.read_bytes(), trusted, chain).reason for each in clients)
    assert "check the node's clock" in same
    assert "check that the cluster's CA issued it" in foreign
