# Push the image from `make dist` to a registry (see docs/install.md), then run:
#   kustomize edit set image piecework=REGISTRY/piecework:TAG
apiVersion: apps/v1
kind: Deployment
metadata:
  name: piecework-controllers
  namespace: piecework-system
spec:
  replicas: 2
  selector:
    matchLabels: {app: piecework-controllers}
  template:
    metadata:
      labels: {app: piecework-controllers}
    spec:
      serviceAccountName: piecework-controllers
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      containers:
      - name: controllers
        image: piecework
        command: [/usr/local/bin/piecework, controllers, --kubeconfig=/etc/piecework/kubeconfig]
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities: {drop: [ALL]}
        resources:
          requests: {cpu: 100m, memory: 64Mi}
        volumeMounts:
        - {name: kubeconfig, mountPath: /etc/piecework, readOnly: true}
      volumes:
      - name: kubeconfig
        configMap: {name: piecework-kubeconfig}
