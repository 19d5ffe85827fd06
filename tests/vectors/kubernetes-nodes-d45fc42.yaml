# Three nodes. Their Secrets come first: see docs/operate/deploy.md.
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
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: qkms
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: qkms
  namespace: qkms
spec:
  serviceName: qkms
  replicas: 3
  podManagementPolicy: Parallel  # a node is ready only once a majority runs
  selector:
    matchLabels:
      app.kubernetes.io/name: qkms
  template:
    metadata:
      labels:
        app.kubernetes.io/name: qkms
    spec:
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
      initContainers:
      # The node renews its certificate and key, so it needs them on its volume. Later starts copy only node.toml,
      # and the files of the Secret `listeners`, which must not be readable by the group.
      - name: folder
        image: registry.example/qkms  # your registry and tag
        command:
        - sh
        - -euc
        - |
          home=/var/lib/qkms/node
          mkdir -p -m 700 $home
          [ -e $home/node.pem ] || install -m 600 /founding/* $home
          install -m 600 /founding/node.toml $home
          rm -rf $home/listeners
          mkdir -m 700 $home/listeners
          for file in /listeners/*; do [ ! -e "$file" ] || install -m 600 "$file" $home/listeners; done
          chmod -R go= $home  # some volume drivers open all files to the group at each start
        env:
        - name: POD_NAME
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        securityContext: &confined
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop: [ALL]
        volumeMounts:
        - {name: data, mountPath: /var/lib/qkms}
        - {name: founding, mountPath: /founding, subPathExpr: $(POD_NAME), readOnly: true}
        - {name: listeners, mountPath: /listeners, readOnly: true}
      containers:
      - name: node
        image: registry.example/qkms
        args: [serve, --config, /var/lib/qkms/node/node.toml]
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
        securityContext: *confined
        volumeMounts:
        - {name: data, mountPath: /var/lib/qkms}
        # - {name: backups, mountPath: /mnt/backups}  # for [backup] dir: docs/operate/backup.md
      volumes:
      # - {name: backups, persistentVolumeClaim: {claimName: qkms-backups}}  # ReadWriteMany, on other storage
      - name: listeners
        secret: {secretName: listeners, optional: true, defaultMode: 0440}
      - name: founding
        projected:
          defaultMode: 0440
          sources:
          - secret:
              name: qkms-0
              items:
              - {key: ca.pem, path: qkms-0/ca.pem}
              - {key: node.pem, path: qkms-0/node.pem}
              - {key: node.key, path: qkms-0/node.key}
              - {key: node.toml, path: qkms-0/node.toml}
              - {key: ca.key, path: qkms-0/ca.key}
              - {key: ca.passphrase, path: qkms-0/ca.passphrase}
              - {key: ca-chain.pem, path: qkms-0/ca-chain.pem}
          - secret:
              name: qkms-1
              items:
              - {key: ca.pem, path: qkms-1/ca.pem}
              - {key: node.pem, path: qkms-1/node.pem}
              - {key: node.key, path: qkms-1/node.key}
              - {key: node.toml, path: qkms-1/node.toml}
              - {key: ca.key, path: qkms-1/ca.key}
              - {key: ca.passphrase, path: qkms-1/ca.passphrase}
              - {key: ca-chain.pem, path: qkms-1/ca-chain.pem}
          - secret:
              name: qkms-2
              items:
              - {key: ca.pem, path: qkms-2/ca.pem}
              - {key: node.pem, path: qkms-2/node.pem}
              - {key: node.key, path: qkms-2/node.key}
              - {key: node.toml, path: qkms-2/node.toml}
  volumeClaimTemplates:
  - metadata:
      name: data
    spec:
      accessModes: [ReadWriteOnce]
      resources:
        requests:
          storage: 10Gi
