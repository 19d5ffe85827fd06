apiVersion: v2
name: qkms
description: A key management cluster. Its Secrets come from `qkms-node init --kubernetes`.
# The value `image` selects the release of qkms, from 0.7.0 on. A release's packaged chart has that release's version.
version: 1.4.0
kubeVersion: ">=1.30.0-0"  # for the preStop hook
