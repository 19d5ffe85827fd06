# Three nodes. Their Secrets come first: see docs/operate/containers.md.
apiVersion: v1
kind: Service
metadata:
  name: qkms
  namespace: qkms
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
# A port answers once node.toml has its section.
apiVersion: v1
kind: Service
metadata:
  name: integrations
  namespace: qkms
spec:
  selector:
    app.kubernetes.io/name: qkms
  ports:
  - {name: vault, port: 8200}
  - {name: kmip, port: 5696}
  - {name: xks, port: 8443}
  - {name: etsi014, port: 9301}
  - {name: skip, port: 9302}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: qkms
  namespace: qkms
spec:
  # A majority of the voters; raise it when you add nodes. `maxUnavailable` would count only the ReplicaSets that
  # have a pod, and so allow a second eviction while a replacement pod cannot be created.
  minAvailable: 2
  selector:
    matchLabels:
      app.kubernetes.io/name: qkms
---
# Each node has a ReplicaSet of its own, because the pods of a StatefulSet would all get the same Secrets.
# Applying a change restarts no pod: delete them one by one, as the manual shows.
apiVersion: v1
kind: List
items:
- apiVersion: apps/v1
  kind: ReplicaSet
  metadata:
    name: qkms-0
    namespace: qkms
    labels: &qkms-0 {app.kubernetes.io/name: qkms, qkms-node: qkms-0}
  spec:
    replicas: 1
    minReadySeconds: 35  # until caches of the name service have dropped the previous address
    selector: {matchLabels: *qkms-0}
    template:
      metadata: {labels: *qkms-0}
      spec:
        hostname: qkms-0
        volumes:
        - {name: data, persistentVolumeClaim: {claimName: data-qkms-0}}
        - {name: secret, secret: {secretName: qkms-0, defaultMode: 0440}}
        - {name: listeners, secret: {secretName: listeners, optional: true, defaultMode: 0440}}
        # A pod cannot start while one of its volumes is unavailable. So each node has a backup claim of its own, and
        # no two may depend on one server: docs/operate/containers.md#the-backup-folder.
        # - {name: backups, persistentVolumeClaim: {claimName: qkms-backups}}  # ReadWriteMany, on other storage
        <<: &node
          subdomain: qkms
          automountServiceAccountToken: false
          enableServiceLinks: false
          terminationGracePeriodSeconds: 35  # calls in progress get rpc.drain_ms, by default 5 s, at each listener
          securityContext:
            runAsNonRoot: true
            runAsUser: 65532
            runAsGroup: 65532
            fsGroup: 65532
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile:
              type: RuntimeDefault
          affinity:
            podAntiAffinity:
              requiredDuringSchedulingIgnoredDuringExecution:
              - topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: qkms
          containers:
          - name: node
            image: registry.example/qkms  # your registry and tag
            # The volume gets only links to the secrets, so a copy of it opens nothing.
            args: [serve, --config, /var/lib/qkms/node/node.toml, --secrets, /etc/qkms]
            ports:
            - {name: raft, containerPort: 9101}
            - {name: rpc, containerPort: 9201}
            - {name: enrol, containerPort: 9203}
            - {name: crypto, containerPort: 9204}
            - {name: metrics, containerPort: 9465}
            - {name: vault, containerPort: 8200}
            - {name: kmip, containerPort: 5696}
            - {name: xks, containerPort: 8443}
            - {name: etsi014, containerPort: 9301}
            - {name: skip, containerPort: 9302}
            lifecycle:
              preStop:
                sleep: {seconds: 5}  # until the Service `integrations` has stopped sending connections
            startupProbe:
              exec:
                command: [qkms-node, health, live, --config, /var/lib/qkms/node/node.toml]
              periodSeconds: 10
              timeoutSeconds: 10
              failureThreshold: 90  # a large journal takes minutes to load
            # Fails on a node that cannot serve keys: sealed, without a quorum, or with a failing audit log.
            readinessProbe:
              exec:
                command: [qkms-node, health, read, --config, /var/lib/qkms/node/node.toml]
              periodSeconds: 10
              timeoutSeconds: 10
              failureThreshold: 2
            # Passes on such a node: a restart would not help it, and would lose a root that is only in memory.
            livenessProbe:
              exec:
                command: [qkms-node, health, live, --config, /var/lib/qkms/node/node.toml]
              periodSeconds: 60
              timeoutSeconds: 10
              failureThreshold: 5
            resources:
              requests: {cpu: 500m, memory: 512Mi}
              limits: {memory: 2Gi}  # docs/operate/capacity.md: the ledger is in memory
            securityContext:
              allowPrivilegeEscalation: false
              readOnlyRootFilesystem: true
              capabilities:
                drop: [ALL]
            volumeMounts:
            - {name: data, mountPath: /var/lib/qkms}
            - {name: secret, mountPath: /etc/qkms, readOnly: true}
            - {name: listeners, mountPath: /etc/qkms/listeners, readOnly: true}
            # - {name: backups, mountPath: /mnt/backups}  # for [backup] dir: docs/operate/backup.md
- apiVersion: apps/v1
  kind: ReplicaSet
  metadata:
    name: qkms-1
    namespace: qkms
    labels: &qkms-1 {app.kubernetes.io/name: qkms, qkms-node: qkms-1}
  spec:
    replicas: 1
    minReadySeconds: 35  # until caches of the name service have dropped the previous address
    selector: {matchLabels: *qkms-1}
    template:
      metadata: {labels: *qkms-1}
      spec:
        hostname: qkms-1
        volumes:
        - {name: data, persistentVolumeClaim: {claimName: data-qkms-1}}
        - {name: secret, secret: {secretName: qkms-1, defaultMode: 0440}}
        - {name: listeners, secret: {secretName: listeners, optional: true, defaultMode: 0440}}
        # - {name: backups, persistentVolumeClaim: {claimName: qkms-backups-1}}
        <<: *node
- apiVersion: apps/v1
  kind: ReplicaSet
  metadata:
    name: qkms-2
    namespace: qkms
    labels: &qkms-2 {app.kubernetes.io/name: qkms, qkms-node: qkms-2}
  spec:
    replicas: 1
    minReadySeconds: 35  # until caches of the name service have dropped the previous address
    selector: {matchLabels: *qkms-2}
    template:
      metadata: {labels: *qkms-2}
      spec:
        hostname: qkms-2
        volumes:
        - {name: data, persistentVolumeClaim: {claimName: data-qkms-2}}
        - {name: secret, secret: {secretName: qkms-2, defaultMode: 0440}}
        - {name: listeners, secret: {secretName: listeners, optional: true, defaultMode: 0440}}
        # - {name: backups, persistentVolumeClaim: {claimName: qkms-backups-2}}
        <<: *node
