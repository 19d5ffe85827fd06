# For --encryption-provider-config of an API server: docs/integrations/kubernetes.md.
# This is the final order. In a running cluster, keep the providers that it has, and first list qkms last on every API server.
apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources:
- resources: [secrets]
  providers:
  - kms:
      apiVersion: v2
      name: qkms
      endpoint: unix:///run/qkms/kms.sock
      timeout: 3s
  - identity: {}  # reads what was stored before
