"""The API server of Kubernetes with its own etcd, on loopback."""

import os
import subprocess

from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat

from other_servers.other_programs import program
from qkms_dev.cluster.network import HOST
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.process import Process
from qkms_dev.cluster.waits import NotYet

TOKEN = "a-token-of-this-test-alone"


class ApiServer:
    """`url` is also the issuer of its service account tokens, which `signing_key` signs.

    With `beside`, it is a second server of that one's cluster, and its own etcd is not needed.
    """

    def __init__(self, folder, *options, beside=None):
        self._folder = folder
        self._kubectl = program("kubectl")
        ports = free_ports(3)
        self.etcd_url, peers = (f"http://{HOST}:{port}" for port in ports[:2])
        self.etcd_url = beside.etcd_url if beside else self.etcd_url
        self.url = f"https://{HOST}:{ports[2]}"
        self.ca = folder / "pki" / "apiserver.crt"
        (folder / "tokens.csv").write_text(f"{TOKEN},admin,1,system:masters\n")
        self.signing_key = signing = rsa.generate_private_key(65537, 2048)
        (folder / "sa.key").write_bytes(signing.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
        (folder / "sa.pub").write_bytes(
            signing.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
        )
        self.etcd = Process(
            "etcd",
            [
                *(program("etcd"), "--data-dir", str(folder / "etcd")),
                *("--listen-client-urls", self.etcd_url, "--advertise-client-urls", self.etcd_url),
                *("--listen-peer-urls", peers, "--initial-advertise-peer-urls", peers),
                *("--initial-cluster", f"default={peers}"),
            ],
            folder / "etcd.log",
        )
        self.server = Process(
            "kube-apiserver",
            [
                *(program("kube-apiserver"), "--etcd-servers", self.etcd_url, "--cert-dir", str(folder / "pki")),
                *("--bind-address", HOST, "--advertise-address", "192.0.2.1", "--secure-port", str(ports[2])),
                *("--service-account-issuer", self.url),
                # By default, discovery names the advertised address, which must not be on loopback.
                *("--service-account-jwks-uri", f"{self.url}/openid/v1/jwks"),
                *("--service-account-key-file", str(folder / "sa.pub")),
                *("--service-account-signing-key-file", str(folder / "sa.key")),
                *("--service-cluster-ip-range", "198.51.100.0/24"),
                *("--token-auth-file", str(folder / "tokens.csv")),
                *options,
            ],
            folder / "server.log",
        )

    def kubectl(self, *words, data=""):
        command = [self._kubectl, "--server", self.url, "--token", TOKEN, "--insecure-skip-tls-verify", *words]
        environment = os.environ | {"HOME": str(self._folder), "KUBECONFIG": ""}
        done = subprocess.run(command, capture_output=True, text=True, input=data, env=environment, check=False)
        if done.returncode:
            raise NotYet(done.stderr)
        return done.stdout

    def start_server(self):
        self.server.start()
        self.wait_for_server()

    def wait_for_server(self):
        self.server.wait_ready(lambda: self.kubectl("get", "--raw", "/readyz"), timeout_s=90)
        # The server creates it in the background, perhaps after it has reported that it is ready.
        self.server.wait_ready(lambda: self.kubectl("get", "namespace", "default"))
