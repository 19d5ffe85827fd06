# Nodes talk to each other and to the name service. Pods of any namespace with the label qkms-client may call them,
# and those with the label qkms-metrics may scrape them.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: qkms
  namespace: qkms
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: qkms
  policyTypes: [Ingress, Egress]
  ingress:
  - from:
    - podSelector:
        matchLabels:
          app.kubernetes.io/name: qkms
    ports: &nodes
    - {port: 9101}
    - {port: 9201}
    - {port: 9203}
  - from:
    - namespaceSelector: {}
      podSelector:
        matchLabels:
          qkms-client: "true"
    ports:
    - {port: 9201}
    - {port: 9203}  # logins
    - {port: 9204}
    - {port: 8200}
    - {port: 5696}
    - {port: 8443}
    - {port: 9301}
    - {port: 9302}
  - from:
    - namespaceSelector: {}
      podSelector:
        matchLabels:
          qkms-metrics: "true"
    ports:
    - {port: 9465}
  # For callers outside Kubernetes, such as the load balancer of AWS KMS or encryptors, add their addresses:
  # - from:
  #   - ipBlock: {cidr: 10.0.0.0/24}
  #   ports:
  #   - {port: 8443}
  egress:
  - to:
    - podSelector:
        matchLabels:
          app.kubernetes.io/name: qkms
    ports: *nodes
  - to:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: kube-system
    ports:
    - {port: 53, protocol: UDP}
    - {port: 53, protocol: TCP}
  # With QKD devices, add their addresses:
  # - to:
  #   - ipBlock: {cidr: 10.0.0.1/32}
  #   ports:
  #   - {port: 9301}
---
# For logins, nodes fetch the keys of an issuer: from the API server, or from a platform such as GitHub.
# Limit this with `to` if you know the addresses. Delete it if you have no issuers, or all have --jwks.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: issuers
  namespace: qkms
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: qkms
  policyTypes: [Egress]
  egress:
  - ports:
    - {port: 443}
    - {port: 6443}  # the API server's own port, to which its Service leads
