apiVersion: v1
kind: Service
metadata:
  name: qkms
  {{- include "qkms.metadata" . | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true  # nodes find each other before they are ready
  selector:
    app.kubernetes.io/name: qkms
  ports:
  - {name: raft, port: 9101}
  - {name: rpc, port: 9201}
  - {name: enrol, port: 9203}
  - {name: crypto, port: 9204}
  - {name: metrics, port: 9465}  # here, so that nodes that are not ready are scraped too
{{- $listeners := .Values.listeners }}
{{- $sites := include "qkms.sites" . | fromJsonArray }}
{{- range $site := ternary (prepend $sites "") $sites (dig "acrossSites" true $listeners) }}
{{- $ports := dict }}
{{- range $name, $port := $listeners.ports }}
  {{- /* A topology file's encryptors have these two ports, and the nodes of another site would refuse them. */}}
  {{- if or $site (not $sites) (not (has (int $port) (list 9205 9206))) }}
    {{- $_ := set $ports $name $port }}
  {{- end }}
{{- end }}
{{- if $ports }}
---
# One address for programs that cannot choose a node. It leads only to nodes that are ready.
apiVersion: v1
kind: Service
metadata:
  name: integrations{{ with $site }}-{{ . }}{{ end }}
  {{- include "qkms.metadata" $ | nindent 2 }}
  {{- with merge (dict) (dig "siteAnnotations" $site dict $listeners) ($listeners.annotations | default dict) }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $listeners.serviceType }}
  {{- if $listeners.externalTrafficPolicy }}
  externalTrafficPolicy: {{ $listeners.externalTrafficPolicy }}
  {{- else if and $site (ne $listeners.serviceType "ClusterIP") }}
  externalTrafficPolicy: Local  # otherwise, a machine of another site could relay the call
  {{- end }}
  selector:
    app.kubernetes.io/name: qkms
    {{- with $site }}
    qkms-site: {{ quote . }}
    {{- end }}
  ports:
  {{- range $name, $port := $ports }}
  - {name: {{ quote $name }}, port: {{ $port }}}
  {{- end }}
{{- end }}
{{- end }}
{{- /* With fewer nodes, no pod could ever be evicted. */}}
{{- if ge (len .Values.nodes) 3 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: qkms
  {{- include "qkms.metadata" . | nindent 2 }}
spec:
  # All nodes but one. `maxUnavailable` would count only the ReplicaSets that have a pod, and so allow a second
  # eviction while a replacement pod cannot be created.
  minAvailable: {{ sub (len .Values.nodes) 1 }}
  selector:
    matchLabels:
      app.kubernetes.io/name: qkms
{{- end }}
{{- $scheduling := .Values.scheduling }}
{{- range $node := .Values.nodes }}
{{- $hasBackups := not (has $node $.Values.backups.detached) }}
---
# Each node has a ReplicaSet of its own, because the pods of a StatefulSet would all get the same Secrets, and
# Deployments would all restart at once.
apiVersion: apps/v1
kind: ReplicaSet
metadata:
  name: {{ quote $node }}
  {{- include "qkms.metadata" $ | nindent 2 }}
    qkms-node: {{ quote $node }}
  annotations:
    argocd.argoproj.io/sync-options: Prune=false  # Argo CD skips the check that no node is dropped
spec:
  replicas: 1
  minReadySeconds: 35  # until caches of the name service have dropped the previous address
  selector:
    matchLabels:
      app.kubernetes.io/name: qkms
      qkms-node: {{ quote $node }}
  template:
    metadata:
      labels:
        {{- include "qkms.labels" $ | nindent 8 }}
        qkms-node: {{ quote $node }}
        {{- with dig $node "site" "" ($.Values.perNode | default dict) }}
        qkms-site: {{ quote . }}
        {{- end }}
      {{- with $.Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      hostname: {{ quote $node }}
      subdomain: qkms
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 35  # calls in progress get rpc.drain_ms, by default 5 s, at each listener
      securityContext: {{- include "qkms.podSecurity" $ | nindent 8 }}
      {{- with $.Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 6 }}
      {{- end }}
      {{- with $scheduling.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      {{- with merge (dict) (dig $node "nodeSelector" dict ($.Values.perNode | default dict)) ($scheduling.nodeSelector | default dict) }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with $scheduling.tolerations }}
      tolerations: {{- toYaml . | nindent 6 }}
      {{- end }}
      topologySpreadConstraints:
      - topologyKey: topology.kubernetes.io/zone
        maxSkew: 1
        whenUnsatisfiable: {{ ternary "DoNotSchedule" "ScheduleAnyway" $scheduling.requireZones }}
        labelSelector:
          matchLabels: {app.kubernetes.io/name: qkms}
      affinity:
        {{- with $scheduling.nodeAffinity }}
        nodeAffinity: {{- toYaml . | nindent 10 }}
        {{- end }}
        podAntiAffinity:
          {{- if $scheduling.separateMachines }}
          requiredDuringSchedulingIgnoredDuringExecution:
          - topologyKey: kubernetes.io/hostname
            labelSelector:
              matchLabels: {app.kubernetes.io/name: qkms}
          {{- end }}
          # Together with the spread above, this outweighs the scheduler's preference for idle machines.
          preferredDuringSchedulingIgnoredDuringExecution:
          - weight: 100
            podAffinityTerm:
              topologyKey: topology.kubernetes.io/zone
              labelSelector:
                matchLabels: {app.kubernetes.io/name: qkms}
      volumes:
      - {name: data, persistentVolumeClaim: {claimName: data-{{ $node }}}}
      {{- if $hasBackups }}
      {{- $claim := get $.Values.backups.existingClaims $node | default (print "backups-" $node) }}
      - {name: backups, persistentVolumeClaim: {claimName: {{ quote $claim }}}}
      {{- end }}
      - {name: secret, secret: {secretName: {{ quote $node }}, defaultMode: 0440}}
      - {name: listeners, secret: {secretName: listeners, optional: true, defaultMode: 0440}}
      {{- with $.Values.extraVolumes }}
      {{- toYaml . | nindent 6 }}
      {{- end }}
      containers:
      - name: node
        image: {{ quote $.Values.image }}
        imagePullPolicy: {{ $.Values.imagePullPolicy }}
        # The volume gets only links to the secrets, so a copy of it opens nothing.
        args: [serve, --config, /var/lib/qkms/node/node.toml, --secrets, /etc/qkms, --probe-listen, "[::]:9466"]
        {{- with $.Values.extraEnv }}
        env: {{- toYaml . | nindent 8 }}
        {{- end }}
        ports:
        - {name: raft, containerPort: 9101}
        - {name: rpc, containerPort: 9201}
        - {name: enrol, containerPort: 9203}
        - {name: crypto, containerPort: 9204}
        - {name: metrics, containerPort: 9465}
        {{- range $name, $port := $.Values.listeners.ports }}
        - {name: {{ quote $name }}, containerPort: {{ $port }}}
        {{- end }}
        lifecycle:
          preStop:
            sleep: {seconds: 5}  # until the Service `integrations` has stopped sending connections
        startupProbe:
          httpGet: {path: /health/live, port: 9466}
          periodSeconds: 10
          timeoutSeconds: 10
          failureThreshold: 90  # a large journal takes minutes to load
        # Fails on a node that cannot serve keys: sealed, without a quorum, or with a failing audit log.
        readinessProbe:
          httpGet: {path: /health/ready, port: 9466}
          periodSeconds: 10
          timeoutSeconds: 10
          failureThreshold: 2
        # Passes on such a node: a restart would not help it, and would lose a root that is only in memory.
        livenessProbe:
          httpGet: {path: /health/live, port: 9466}
          periodSeconds: 60
          timeoutSeconds: 10
          failureThreshold: 5
        resources: {{- toYaml $.Values.resources | nindent 10 }}
        securityContext: {{- toYaml $.Values.securityContext | nindent 10 }}
        volumeMounts:
        - {name: data, mountPath: /var/lib/qkms}
        {{- if $hasBackups }}
        - {name: backups, mountPath: /mnt/backups}
        {{- end }}
        - {name: secret, mountPath: /etc/qkms, readOnly: true}
        - {name: listeners, mountPath: /etc/qkms/listeners, readOnly: true}
        {{- with $.Values.extraVolumeMounts }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
{{- end }}
