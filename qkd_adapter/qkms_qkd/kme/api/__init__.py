"""The HTTP APIs of a KME for administrators and peer KMEs. Those for SAEs are in `qkms_qkd.serving`."""
