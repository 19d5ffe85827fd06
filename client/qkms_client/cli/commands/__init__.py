"""The commands of `qkms`. `cli.main` loads each module when its command is used."""
