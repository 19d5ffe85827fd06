{{- /* After `--reuse-values`, the value may be missing. */ -}}
{{- if dig "enabled" true .Values.networkPolicy -}}
# Nodes talk to each other and to the name service. Pods of any namespace with the label qkms-client may call them,
# and those with the label qkms-metrics may scrape them.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: qkms
  {{- include "qkms.metadata" . | nindent 2 }}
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
    {{- range .Values.listeners.ports }}
    - {port: {{ . }}}
    {{- end }}
  - from:
    - namespaceSelector: {}
      podSelector:
        matchLabels:
          qkms-metrics: "true"
    ports:
    - {port: 9465}
  {{- with .Values.networkPolicy.extraIngress }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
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
  {{- with .Values.networkPolicy.extraEgress }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- if .Values.networkPolicy.allowIssuers }}
---
# For logins, nodes fetch the keys of an issuer: from the API server, or from a platform such as GitHub.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: issuers
  {{- include "qkms.metadata" . | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: qkms
  policyTypes: [Egress]
  egress:
  - ports:
    - {port: 443}
    - {port: 6443}  # the API server's own port, to which its Service leads
{{- end }}
{{- range $node := .Values.nodes }}
{{- with dig $node "egress" list ($.Values.perNode | default dict) }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: egress-{{ $node }}
  {{- include "qkms.metadata" $ | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      qkms-node: {{ quote $node }}
  policyTypes: [Egress]
  egress: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}
{{- end }}
