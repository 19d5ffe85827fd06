"""The table of all decoders of outside data, fuzzed by tests and by `make fuzz`."""

from decoders import backups, client, files, integrations, kme, ledger, proto, service, vault_backups
from decoders.table import Decoder

DECODERS: tuple[Decoder, ...] = (
    *proto.DECODERS,
    *ledger.DECODERS,
    *service.DECODERS,
    *integrations.DECODERS,
    *files.DECODERS,
    *client.DECODERS,
    *kme.DECODERS,
    *backups.DECODERS,
    *vault_backups.DECODERS,
)
