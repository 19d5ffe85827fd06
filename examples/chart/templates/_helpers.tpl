{{- define "qkms.labels" -}}
app.kubernetes.io/name: qkms
{{- with .Values.labels }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* The namespace and the labels of an object. */}}
{{- define "qkms.metadata" -}}
namespace: {{ quote .Release.Namespace }}
labels:
  {{- include "qkms.labels" . | nindent 2 }}
{{- end }}

{{- define "qkms.podSecurity" -}}
{{- if .Values.platformAssignsUser }}
{{- omit .Values.podSecurityContext "runAsUser" "runAsGroup" "fsGroup" | toYaml }}
{{- else }}
{{- toYaml .Values.podSecurityContext }}
{{- end }}
{{- end }}

{{/* The sites in perNode, as a JSON list. */}}
{{- define "qkms.sites" -}}
{{- $sites := list }}
{{- range .Values.perNode }}
{{- $sites = append $sites .site }}
{{- end }}
{{- $sites | compact | uniq | toJson }}
{{- end }}

{{/* Takes the root context, the claim's name, and its section of the values. */}}
{{- define "qkms.claim" -}}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ .name }}
  {{- include "qkms.metadata" .root | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
spec:
  accessModes: [{{ .values.accessMode | default "ReadWriteOnce" }}]
  {{- with .values.storageClass }}
  storageClassName: {{ quote . }}
  {{- end }}
  resources:
    requests:
      storage: {{ .values.size }}
{{- end }}
