# Generated from examples/chart by `make manifests`. See docs/operate/kubernetes.md.
---
# Nodes talk to each other and to the name service. Pods of any namespace with the label qkms-client may call them,
# and those with the label qkms-metrics may scrape them.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: qkms
  namespace: "qkms"
  labels:
    app.kubernetes.io/name: qkms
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
    ports:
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
    - {port: 9301}
    - {port: 5696}
    - {port: 9302}
    - {port: 8200}
    - {port: 8443}
  - from:
    - namespaceSelector: {}
      podSelector:
        matchLabels:
          qkms-metrics: "true"
    ports:
    - {port: 9465}
  egress:
  - to:
    - podSelector:
        matchLabels:
          app.kubernetes.io/name: qkms
    ports:
    - {port: 9101}
    - {port: 9201}
    - {port: 9203}
  - to:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: kube-system
    ports:
    - {port: 53, protocol: UDP}
    - {port: 53, protocol: TCP}
  - to:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: openshift-dns
    ports:
    - {port: 5353, protocol: UDP}
    - {port: 5353, protocol: TCP}
---
# For logins, nodes fetch the keys of an issuer: from the API server, or from a platform such as GitHub.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: issuers
  namespace: "qkms"
  labels:
    app.kubernetes.io/name: qkms
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: qkms
  policyTypes: [Egress]
  egress:
  - ports:
    - {port: 443}
    - {port: 6443}  # the API server's own port, to which its Service leads
