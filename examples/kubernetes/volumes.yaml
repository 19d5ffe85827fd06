# The data of the nodes. Apart from nodes.yaml, so that deleting the nodes keeps it.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-qkms-0
  namespace: qkms
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 10Gi
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-qkms-1
  namespace: qkms
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 10Gi
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-qkms-2
  namespace: qkms
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 10Gi
