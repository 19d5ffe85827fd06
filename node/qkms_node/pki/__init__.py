"""A node's certificate: its files, its signing requests, and the CA at nodes that sign.

A certificate's name is all that makes its holder a member or an administrator. So the signer knows which names a
requester may have, and refuses a request for any other. Files are renewed while the node runs, so readers accept
only a certificate and key that match, and otherwise keep the previous pair. Begin with `csr.py`, then
`tls_files.py`.
"""
