{{- if (.Values.podMonitor).enabled }}
{{- $monitor := .Values.podMonitor }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: qkms
  namespace: {{ quote .Release.Namespace }}
  labels: {{- merge (dict) $monitor.labels (include "qkms.labels" . | fromYaml) | toYaml | nindent 4 }}
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: qkms
  # Each node has an entry, because its certificate has its host name, and not the address of its pod.
  podMetricsEndpoints:
  {{- range $node := .Values.nodes }}
  - port: metrics
    scheme: https
    interval: {{ $monitor.interval }}
    tlsConfig:
      serverName: {{ $node }}.qkms.{{ $.Release.Namespace }}.{{ $monitor.domain }}
      ca: {secret: {name: {{ quote $monitor.secret }}, key: ca.pem}}
      cert: {secret: {name: {{ quote $monitor.secret }}, key: prometheus.pem}}
      keySecret: {name: {{ quote $monitor.secret }}, key: prometheus.key}
    relabelings:
    - {action: keep, sourceLabels: [__meta_kubernetes_pod_label_qkms_node], regex: {{ quote $node }}}
    - {action: replace, targetLabel: instance, replacement: {{ quote $node }}}
    # The alerts expect one job for each cluster, whose name begins with qkms.
    - {action: replace, targetLabel: job, replacement: qkms/{{ $.Release.Namespace }}}
  {{- end }}
{{- end }}
