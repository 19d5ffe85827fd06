"""The example topology `one-link`, for the pods of the Helm chart."""

import re

from runbooks.documented_commands import ROOT
from runbooks.walkthrough import read_blocks


def describe_one_link(cluster, kme_host="127.0.0.1"):
    """Returns the text of the file, with the guide's encryptors, for the namespace qkms."""
    text = (ROOT / "examples/topologies/one-link.toml").read_text().replace('"one-link"', f'"{cluster}"')
    text = re.sub(r'(id = "(.*)"\n.*\naddress = ).*', r'\1"\2.qkms.qkms.svc"', text)
    return text.replace("127.0.0.1", kme_host) + read_blocks("integrations/fresh-keys.md", "Set it up")[0]
