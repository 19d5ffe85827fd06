# A service that logs in with its service account, and needs no Secret: see docs/develop/login.md.
# It needs the cluster's CA: kubectl create configmap qkms-ca --namespace shop --from-file example/ca/ca.pem
apiVersion: v1
kind: ServiceAccount
metadata:
  name: billing
  namespace: shop
automountServiceAccountToken: false
---
apiVersion: v1
kind: Pod
metadata:
  name: billing
  namespace: shop
  labels:
    qkms-client: "true"  # for the NetworkPolicy of the nodes
spec:
  serviceAccountName: billing
  enableServiceLinks: false
  terminationGracePeriodSeconds: 1
  securityContext:
    runAsNonRoot: true
    runAsUser: 65532
    runAsGroup: 65532
    fsGroup: 65532
    seccompProfile:
      type: RuntimeDefault
  containers:
  - name: billing
    image: registry.example/qkms  # your service; with this one, try: kubectl exec --namespace shop billing -- qkms login
    command: [sleep, infinity]
    env:
    - {name: QKMS_LOGIN, value: "qkms.qkms.svc:9203"}  # the name of all nodes
    - {name: QKMS_TRUST_DOMAIN, value: example}  # because their certificates lack that name
    - {name: QKMS_CA, value: /run/qkms/ca.pem}
    - {name: QKMS_TOKEN_FILE, value: /run/qkms/token}
    resources:
      limits: {memory: 256Mi}
    securityContext:
      allowPrivilegeEscalation: false
      readOnlyRootFilesystem: true
      capabilities:
        drop: [ALL]
    volumeMounts:
    - {name: qkms, mountPath: /run/qkms, readOnly: true}
  volumes:
  - name: qkms
    projected:
      defaultMode: 0440
      sources:
      # With an audience of its own, the token opens neither the API server nor any other service.
      - serviceAccountToken: {audience: qkms, expirationSeconds: 600, path: token}
      - configMap:
          name: qkms-ca
          items:
          - {key: ca.pem, path: ca.pem}
