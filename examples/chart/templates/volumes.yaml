{{- range $node := .Values.nodes }}
---
{{ include "qkms.claim" (dict "root" $ "name" (print "data-" $node) "values" $.Values.storage) }}
{{- if not (get $.Values.backups.existingClaims $node) }}
---
{{ include "qkms.claim" (dict "root" $ "name" (print "backups-" $node) "values" $.Values.backups) }}
{{- end }}
{{- end }}
