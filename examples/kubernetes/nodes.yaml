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
      terminationGracePeriodSeconds: 30  # calls in progress get rpc.drain_ms, by default 5 s, at each listener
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
      # The node renews its certificate and key, so it needs them on its volume. Later starts copy only node.toml.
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
      containers:
      - name: node
        image: registry.example/qkms
        args: [serve, --config, /var/lib/qkms/node/node.toml]
        ports:
        - {name: raft, containerPort: 9101}
        - {name: rpc, containerPort: 9201}
        - {name: enrol, containerPort: 9203}
        - {name: crypto, containerPort: 9204}
        startupProbe:
          exec:
            command: [qkms-node, health, live, --config, /var/lib/qkms/node/node.toml]
          periodSeconds: 10
          timeoutSeconds: 10
          failureThreshold: 90  # a large journal takes minutes to load
        readinessProbe:
          exec:
            command: [qkms-node, health, read, --config, /var/lib/qkms/node/node.toml]
          periodSeconds: 15
          timeoutSeconds: 10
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
