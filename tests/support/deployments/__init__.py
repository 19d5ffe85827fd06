"""Installs and runs the programs as they are shipped: as a wheel, an image, a pod or a systemd unit."""
