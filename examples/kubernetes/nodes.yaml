# Generated from examples/chart by `make manifests`. See docs/operate/kubernetes.md.
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: qkms
  namespace: "qkms"
  labels:
    app.kubernetes.io/name: qkms
spec:
  # All nodes but one. `maxUnavailable` would count only the ReplicaSets that have a pod, and so allow a second
  # eviction while a replacement pod cannot be created.
  minAvailable: 2
  selector:
    matchLabels:
      app.kubernetes.io/name: qkms
---
apiVersion: v1
kind: Service
metadata:
  name: qkms
  namespace: "qkms"
  labels:
    app.kubernetes.io/name: qkms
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
---
# One address for programs that cannot choose a node. It leads only to nodes that are ready.
apiVersion: v1
kind: Service
metadata:
  name: integrations
  namespace: "qkms"
  labels:
    app.kubernetes.io/name: qkms
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: qkms
  ports:
  - {name: "etsi014", port: 9301}
  - {name: "kmip", port: 5696}
  - {name: "skip", port: 9302}
  - {name: "vault", port: 8200}
  - {name: "xks", port: 8443}
---
# Each node has a ReplicaSet of its own, because the pods of a StatefulSet would all get the same Secrets, and
# Deployments would all restart at once.
apiVersion: apps/v1
kind: ReplicaSet
metadata:
  name: "qkms-0"
  namespace: "qkms"
  labels:
    app.kubernetes.io/name: qkms
    qkms-node: "qkms-0"
  annotations:
    argocd.argoproj.io/sync-options: Prune=false  # Argo CD skips the check that no node is dropped
spec:
  replicas: 1
  minReadySeconds: 35  # until caches of the name service have dropped the previous address
  selector:
    matchLabels:
      app.kubernetes.io/name: qkms
      qkms-node: "qkms-0"
  template:
    metadata:
      labels:
        app.kubernetes.io/name: qkms
        qkms-node: "qkms-0"
    spec:
      hostname: "qkms-0"
      subdomain: qkms
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 35  # calls in progress get rpc.drain_ms, by default 5 s, at each listener
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
      - topologyKey: topology.kubernetes.io/zone
        maxSkew: 1
        whenUnsatisfiable: ScheduleAnyway
        labelSelector:
          matchLabels: {app.kubernetes.io/name: qkms}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - topologyKey: kubernetes.io/hostname
            labelSelector:
              matchLabels: {app.kubernetes.io/name: qkms}
          # Together with the spread above, this outweighs the scheduler's preference for idle machines.
          preferredDuringSchedulingIgnoredDuringExecution:
          - weight: 100
            podAffinityTerm:
              topologyKey: topology.kubernetes.io/zone
              labelSelector:
                matchLabels: {app.kubernetes.io/name: qkms}
      volumes:
      - {name: data, persistentVolumeClaim: {claimName: data-qkms-0}}
      - {name: backups, persistentVolumeClaim: {claimName: "backups-qkms-0"}}
      - {name: secret, secret: {secretName: "qkms-0", defaultMode: 0440}}
      - {name: listeners, secret: {secretName: listeners, optional: true, defaultMode: 0440}}
      containers:
      - name: node
        image: "registry.example/qkms"
        imagePullPolicy: IfNotPresent
        # The volume gets only links to the secrets, so a copy of it opens nothing.
        args: [serve, --config, /var/lib/qkms/node/node.toml, --secrets, /etc/qkms, --probe-listen, "[::]:9466"]
        ports:
        - {name: raft, containerPort: 9101}
        - {name: rpc, containerPort: 9201}
        - {name: enrol, containerPort: 9203}
        - {name: crypto, containerPort: 9204}
        - {name: metrics, containerPort: 9465}
        - {name: "etsi014", containerPort: 9301}
        - {name: "kmip", containerPort: 5696}
        - {name: "skip", containerPort: 9302}
        - {name: "vault", containerPort: 8200}
        - {name: "xks", containerPort: 8443}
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
        resources:
          limits:
            memory: 2Gi
          requests:
            cpu: 500m
            memory: 512Mi
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
        volumeMounts:
        - {name: data, mountPath: /var/lib/qkms}
        - {name: backups, mountPath: /mnt/backups}
        - {name: secret, mountPath: /etc/qkms, readOnly: true}
        - {name: listeners, mountPath: /etc/qkms/listeners, readOnly: true}
---
# Each node has a ReplicaSet of its own, because the pods of a StatefulSet would all get the same Secrets, and
# Deployments would all restart at once.
apiVersion: apps/v1
kind: ReplicaSet
metadata:
  name: "qkms-1"
  namespace: "qkms"
  labels:
    app.kubernetes.io/name: qkms
    qkms-node: "qkms-1"
  annotations:
    argocd.argoproj.io/sync-options: Prune=false  # Argo CD skips the check that no node is dropped
spec:
  replicas: 1
  minReadySeconds: 35  # until caches of the name service have dropped the previous address
  selector:
    matchLabels:
      app.kubernetes.io/name: qkms
      qkms-node: "qkms-1"
  template:
    metadata:
      labels:
        app.kubernetes.io/name: qkms
        qkms-node: "qkms-1"
    spec:
      hostname: "qkms-1"
      subdomain: qkms
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 35  # calls in progress get rpc.drain_ms, by default 5 s, at each listener
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
      - topologyKey: topology.kubernetes.io/zone
        maxSkew: 1
        whenUnsatisfiable: ScheduleAnyway
        labelSelector:
          matchLabels: {app.kubernetes.io/name: qkms}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - topologyKey: kubernetes.io/hostname
            labelSelector:
              matchLabels: {app.kubernetes.io/name: qkms}
          # Together with the spread above, this outweighs the scheduler's preference for idle machines.
          preferredDuringSchedulingIgnoredDuringExecution:
          - weight: 100
            podAffinityTerm:
              topologyKey: topology.kubernetes.io/zone
              labelSelector:
                matchLabels: {app.kubernetes.io/name: qkms}
      volumes:
      - {name: data, persistentVolumeClaim: {claimName: data-qkms-1}}
      - {name: backups, persistentVolumeClaim: {claimName: "backups-qkms-1"}}
      - {name: secret, secret: {secretName: "qkms-1", defaultMode: 0440}}
      - {name: listeners, secret: {secretName: listeners, optional: true, defaultMode: 0440}}
      containers:
      - name: node
        image: "registry.example/qkms"
        imagePullPolicy: IfNotPresent
        # The volume gets only links to the secrets, so a copy of it opens nothing.
        args: [serve, --config, /var/lib/qkms/node/node.toml, --secrets, /etc/qkms, --probe-listen, "[::]:9466"]
        ports:
        - {name: raft, containerPort: 9101}
        - {name: rpc, containerPort: 9201}
        - {name: enrol, containerPort: 9203}
        - {name: crypto, containerPort: 9204}
        - {name: metrics, containerPort: 9465}
        - {name: "etsi014", containerPort: 9301}
        - {name: "kmip", containerPort: 5696}
        - {name: "skip", containerPort: 9302}
        - {name: "vault", containerPort: 8200}
        - {name: "xks", containerPort: 8443}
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
        resources:
          limits:
            memory: 2Gi
          requests:
            cpu: 500m
            memory: 512Mi
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
        volumeMounts:
        - {name: data, mountPath: /var/lib/qkms}
        - {name: backups, mountPath: /mnt/backups}
        - {name: secret, mountPath: /etc/qkms, readOnly: true}
        - {name: listeners, mountPath: /etc/qkms/listeners, readOnly: true}
---
# Each node has a ReplicaSet of its own, because the pods of a StatefulSet would all get the same Secrets, and
# Deployments would all restart at once.
apiVersion: apps/v1
kind: ReplicaSet
metadata:
  name: "qkms-2"
  namespace: "qkms"
  labels:
    app.kubernetes.io/name: qkms
    qkms-node: "qkms-2"
  annotations:
    argocd.argoproj.io/sync-options: Prune=false  # Argo CD skips the check that no node is dropped
spec:
  replicas: 1
  minReadySeconds: 35  # until caches of the name service have dropped the previous address
  selector:
    matchLabels:
      app.kubernetes.io/name: qkms
      qkms-node: "qkms-2"
  template:
    metadata:
      labels:
        app.kubernetes.io/name: qkms
        qkms-node: "qkms-2"
    spec:
      hostname: "qkms-2"
      subdomain: qkms
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 35  # calls in progress get rpc.drain_ms, by default 5 s, at each listener
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
      - topologyKey: topology.kubernetes.io/zone
        maxSkew: 1
        whenUnsatisfiable: ScheduleAnyway
        labelSelector:
          matchLabels: {app.kubernetes.io/name: qkms}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - topologyKey: kubernetes.io/hostname
            labelSelector:
              matchLabels: {app.kubernetes.io/name: qkms}
          # Together with the spread above, this outweighs the scheduler's preference for idle machines.
          preferredDuringSchedulingIgnoredDuringExecution:
          - weight: 100
            podAffinityTerm:
              topologyKey: topology.kubernetes.io/zone
              labelSelector:
                matchLabels: {app.kubernetes.io/name: qkms}
      volumes:
      - {name: data, persistentVolumeClaim: {claimName: data-qkms-2}}
      - {name: backups, persistentVolumeClaim: {claimName: "backups-qkms-2"}}
      - {name: secret, secret: {secretName: "qkms-2", defaultMode: 0440}}
      - {name: listeners, secret: {secretName: listeners, optional: true, defaultMode: 0440}}
      containers:
      - name: node
        image: "registry.example/qkms"
        imagePullPolicy: IfNotPresent
        # The volume gets only links to the secrets, so a copy of it opens nothing.
        args: [serve, --config, /var/lib/qkms/node/node.toml, --secrets, /etc/qkms, --probe-listen, "[::]:9466"]
        ports:
        - {name: raft, containerPort: 9101}
        - {name: rpc, containerPort: 9201}
        - {name: enrol, containerPort: 9203}
        - {name: crypto, containerPort: 9204}
        - {name: metrics, containerPort: 9465}
        - {name: "etsi014", containerPort: 9301}
        - {name: "kmip", containerPort: 5696}
        - {name: "skip", containerPort: 9302}
        - {name: "vault", containerPort: 8200}
        - {name: "xks", containerPort: 8443}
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
        resources:
          limits:
            memory: 2Gi
          requests:
            cpu: 500m
            memory: 512Mi
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
        volumeMounts:
        - {name: data, mountPath: /var/lib/qkms}
        - {name: backups, mountPath: /mnt/backups}
        - {name: secret, mountPath: /etc/qkms, readOnly: true}
        - {name: listeners, mountPath: /etc/qkms/listeners, readOnly: true}
