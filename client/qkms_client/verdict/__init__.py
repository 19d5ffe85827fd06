"""The verdict on a cluster, for `qkms status` and the console: what works, what may still fail, what to fix."""
