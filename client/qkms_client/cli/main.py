"""The entry point of `qkms`: names its commands and reports their errors."""

import click

from qkms.cli.program import Program
from qkms_client.cli import options
from qkms_client.cli.commands.audit import audit
from qkms_client.cli.effects import cut_short, effects
from qkms_client.cli.failure import EXIT_CODES, exit_code, explanation
from qkms_client.cli.loading import Commands, Place, list_of
from qkms_client.errors import QkmsError

PLACES = {
    "status": Place("status", "status", "Show the state of every node."),
    "keys": Place("keys", "keys", "Create, show, rotate and watch keys."),
    "encrypt": Place("crypto", "encrypt", "Encrypt up to 64 KiB with a key's primary version."),
    "decrypt": Place("crypto", "decrypt", "Decrypt the output of encrypt or datakey."),
    "datakey": Place("crypto", "datakey", "Generate a data key to encrypt large data locally."),
    "derive": Place("crypto", "derive", "Derive a key from a key version and a context."),
    "random": Place("crypto", "random", "Generate LENGTH random bytes (1 to 65536) on a node."),
    "seal-file": Place("files", "seal_file", "Encrypt a file of any size under a key."),
    "open-file": Place("files", "open_file", "Decrypt a file that `seal-file` or `age` encrypted under a key."),
    "session": Place("session", "session", "Establish a session key with another service."),
    "links": Place("links", "links", "Show the state of the quantum links."),
    "root": Place("status", "root", "Show and rotate the root that wraps all keys."),
    "cluster": Place("cluster", "cluster", "Show, add, promote and remove members."),
    "policy": Place("policy", "policy", "Manage access policies."),
    "role": Place("role", "role", "Manage roles, which assign policies to principals."),
    "tenant": Place("tenant", "tenant", "Manage tenants and their quotas."),
    "grant": Place("tenant", "grant", "Delegate your rights on keys to another principal."),
    "token": Place("token", "token", "Manage access tokens."),
    "audit": Place("audit", "audit", "Query, export and verify the audit log."),
    "rewrap": Place("crypto", "rewrap", "Re-encrypt a ciphertext with the key's primary version."),
    "rewrap-file": Place(
        "rewrap_file", "rewrap_file", "Re-encrypt a file of ciphertexts with the primary version."
    ),
    "sign": Place("signing", "sign", "Sign up to 64 KiB, or the digest of a longer message."),
    "verify": Place("signing", "verify", "Verify a signature."),
    "mac": Place("signing", "mac", "Compute the MAC of up to 64 KiB."),
    "verify-mac": Place("signing", "verify_mac", "Verify a MAC."),
    "public-key": Place("public_keys", "public_key", "Export the public key of a key pair, in PEM."),
    "jwks": Place("public_keys", "jwks", "Export public keys as a JSON Web Key Set to publish."),
    "encapsulate": Place("kem", "encapsulate", "Generate a shared secret and its KEM ciphertext."),
    "decapsulate": Place("kem", "decapsulate", "Recover the shared secret from a KEM ciphertext."),
    "seal": Place("seal", "seal", "Seal a node: wipe its roots and keys from memory."),
    "unseal": Place("seal", "unseal", "Unseal a node: open its root store."),
    "recovery": Place("recovery", "recovery", "Manage the recovery key and its shares."),
    "backup": Place("backup", "backup", "Save, verify and restore encrypted backups."),
    "cert": Place("cert", "cert", "Issue, renew and list certificates of the cluster's CA."),
    "console": Place("console", "console", "Show and manage the cluster in a browser, until Ctrl-C."),
    "dev": Place("dev", "dev", "Run a cluster on this machine until Ctrl-C, with simulated QKD devices."),
}


class Qkms(Program):
    """Reports errors with their exit code, and says whether the cluster has changed."""

    def ending(self, ctx: click.Context, error: BaseException) -> tuple[str, int]:
        """See Program."""
        noted = effects()
        if isinstance(error, QkmsError):
            return explanation(error, noted.again), exit_code(error)
        return cut_short(error, noted)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Lists the commands without loading them."""
        list_of(PLACES, formatter)


@click.group("qkms", cls=Qkms, epilog=EXIT_CODES, context_settings={"help_option_names": ["-h", "--help"]})
@click.version_option(package_name="qkms")
@options.in_front
def main() -> None:
    """Create, use and manage the keys of a qkms cluster.

    A profile names the nodes and your client certificate: --profile FILE, $QKMS_PROFILE, or
    ~/.config/qkms/profile.toml. --profile, --timeout and --json go before or after the command.

    A DURATION is like 90s, 1h30m, 7d, 1y or P30D; a bare number means seconds. The file - is stdin or stdout.

    \b
    Examples:
      qkms status
      qkms keys create payments
      echo -n secret | qkms encrypt payments --base64 > sealed.b64
      qkms decrypt payments --base64 < sealed.b64
      qkms keys rotate payments
    """


main.commands = Commands(PLACES)
main.add_command(audit)  # programs that read the offer of c338fb7 find this group in the module
