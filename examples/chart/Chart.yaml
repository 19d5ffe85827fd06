apiVersion: v2
name: qkms
description: A key management cluster. Its Secrets come from `qkms-node init --kubernetes`.
version: 1.1.0  # of the chart; the value `image` selects the release of qkms, from 0.7.0 on
kubeVersion: ">=1.30.0-0"  # for the preStop hook
