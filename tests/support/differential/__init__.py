"""Sends the same generated requests to a Vault server and to a node, and compares status, shape and meaning.

Each module in SUBJECTS has `ACCEPTED`, the differences that it expects, and `async def generate(run)`.
"""

SUBJECTS = ("encryption", "signing", "hashes", "keys", "moving")
