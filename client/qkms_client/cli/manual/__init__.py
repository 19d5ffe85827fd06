"""The manual for `qkms docs`: `pages` finds what a citation means, and `search` what answers a question."""
