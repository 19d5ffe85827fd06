"""Lists the files with certificates that a configuration names."""

from pathlib import Path

from qkms_node.config.listeners import list_own_listeners
from qkms_node.config.node import Config


def list_certificate_files(config: Config) -> dict[tuple[str, str], Path]:
    """Returns each file by its use, and its KME if it has one. The use of CAs ends in `ca`."""
    kmes = config.kmes
    files: dict[tuple[str, str], Path] = {
        ("node", ""): config.tls.certificate,
        ("ca", ""): config.tls.ca,
        **{("kme", kme.kme_id): kme.certificate for kme in kmes if kme.certificate is not None},
        **{("kme_ca", kme.kme_id): kme.ca for kme in kmes if kme.ca is not None},
    }
    for name, listener in list_own_listeners(config).items():
        if listener.tls is not None and listener.tls.certificate != config.tls.certificate:
            files[name, ""] = listener.tls.certificate
        if listener.tls is not None and listener.tls.external is not None:
            files[f"{name}_client_ca", ""] = listener.tls.ca
    return files
