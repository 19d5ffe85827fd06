"""`qkms keys` with the commands of all its modules."""

from qkms_client.cli.commands.keys.changes import CHANGES
from qkms_client.cli.commands.keys.erase import erase
from qkms_client.cli.commands.keys.import_export import IMPORT_EXPORT
from qkms_client.cli.commands.keys.lifecycle import LIFECYCLE
from qkms_client.cli.commands.keys.manage import keys
from qkms_client.cli.commands.keys.retire import retire
from qkms_client.cli.commands.keys.usage import usage

__all__ = ["keys"]

for command in (*CHANGES, *LIFECYCLE, *IMPORT_EXPORT, erase, retire, usage):
    keys.add_command(command)
