"""Two simulated KMEs under the CA of their vendor, which a `Shell` makes with OpenSSL."""


def sign(shell, ca, request, certificate):
    signer = f"-CA {ca}.pem -CAkey {ca}.key -days 730"
    shell.run(f"openssl x509 -req -in {request} {signer} -copy_extensions copy -out {certificate}")


def request(shell, name, options):
    shell.run(f"openssl req -newkey rsa:2048 -nodes -subj /CN={name} -keyout {name}.key {options}")


VENDOR_NETWORK = """
data_dir = "vendor/{site}"
trust_domain = "vendor.example"
tls = { ca = "vendor.pem", certificate = "{site}.pem", private_key = "{site}.key" }
sites = [
  { id = "KMS_A", listen = "10.0.0.1:9301", link_listen = "10.0.0.1:9401", saes = ["SAE_0", "SAE_1"] },
  { id = "KMS_B", listen = "10.0.0.1:9302", link_listen = "10.0.0.1:9402", saes = ["SAE_2"] },
]
links = [{ sites = ["KMS_A", "KMS_B"], length_km = 20, pulse_rate_hz = 1e8 }]
"""


def certify_vendors_kmes(shell):
    request(shell, "vendor", "-x509 -days 3650 -addext keyUsage=keyCertSign -out vendor.pem")
    for kme in ("KMS_A", "KMS_B"):
        names = shell.localize(f"IP:10.0.0.1,URI:spiffe://vendor.example/kme/{kme}")
        request(shell, kme, f"-addext subjectAltName={names} -out request")
        sign(shell, "vendor", "request", f"{kme}.pem")
