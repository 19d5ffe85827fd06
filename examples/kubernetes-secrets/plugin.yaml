# Encrypts the secrets of Kubernetes under the key `etcd`: docs/integrations/kubernetes.md.
# A static pod: copy it to /etc/kubernetes/manifests on each machine with an API server.
apiVersion: v1
kind: Pod
metadata:
  name: qkms-secrets
  namespace: kube-system
spec:
  hostNetwork: true
  priorityClassName: system-node-critical
  automountServiceAccountToken: false
  containers:
  - name: plugin
    image: registry.example/qkms  # your registry and tag
    command: [qkms-agent, kubernetes, --key, etcd, --socket, /run/qkms/kms.sock]
    env:
    - {name: QKMS_PROFILE, value: /etc/kubernetes/qkms/etcd/profile.toml}
    # Only a plugin that hangs is restarted: during an outage, a restart would lose the keys in memory.
    livenessProbe:
      exec:
        command: [qkms-agent, kubernetes-status, --live, --socket, /run/qkms/kms.sock]
      periodSeconds: 60
      timeoutSeconds: 20
      failureThreshold: 3
    readinessProbe:
      exec:
        command: [qkms-agent, kubernetes-status, --socket, /run/qkms/kms.sock]
      periodSeconds: 30
      timeoutSeconds: 20
      failureThreshold: 2
    resources:
      requests: {cpu: 50m, memory: 128Mi}
      limits: {memory: 256Mi}
    securityContext:
      runAsUser: 0  # as the API server, which is the only one to open the socket
      allowPrivilegeEscalation: false
      readOnlyRootFilesystem: true
      capabilities:
        drop: [ALL]
    volumeMounts:
    - {name: profile, mountPath: /etc/kubernetes/qkms/etcd}  # writable, to renew the certificate
    - {name: socket, mountPath: /run/qkms}  # also keeps kms.sock.keys across restarts
  volumes:
  - name: profile
    hostPath: {path: /etc/kubernetes/qkms/etcd, type: Directory}
  - name: socket
    hostPath: {path: /run/qkms, type: DirectoryOrCreate}
