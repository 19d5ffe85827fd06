apiVersion: v1
kind: Namespace
metadata:
  name: qkms
  labels:
    pod-security.kubernetes.io/enforce: restricted
