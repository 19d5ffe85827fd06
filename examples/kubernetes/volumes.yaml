# Generated from examples/chart by `make manifests`. See docs/operate/kubernetes.md.
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-qkms-0
  namespace: "qkms"
  labels:
    app.kubernetes.io/name: qkms
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 10Gi
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: backups-qkms-0
  namespace: "qkms"
  labels:
    app.kubernetes.io/name: qkms
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
spec:
  accessModes: [ReadWriteOnce]
  storageClassName: "qkms-backups"
  resources:
    requests:
      storage: 10Gi
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-qkms-1
  namespace: "qkms"
  labels:
    app.kubernetes.io/name: qkms
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 10Gi
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: backups-qkms-1
  namespace: "qkms"
  labels:
    app.kubernetes.io/name: qkms
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
spec:
  accessModes: [ReadWriteOnce]
  storageClassName: "qkms-backups"
  resources:
    requests:
      storage: 10Gi
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-qkms-2
  namespace: "qkms"
  labels:
    app.kubernetes.io/name: qkms
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 10Gi
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: backups-qkms-2
  namespace: "qkms"
  labels:
    app.kubernetes.io/name: qkms
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
spec:
  accessModes: [ReadWriteOnce]
  storageClassName: "qkms-backups"
  resources:
    requests:
      storage: 10Gi
