# For --encryption-provider-config of an API server: docs/integrations/kubernetes.md.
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
