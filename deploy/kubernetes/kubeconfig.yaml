# An in-cluster kubeconfig that uses the Pod's ServiceAccount token and CA certificate.
apiVersion: v1
kind: ConfigMap
metadata:
  name: piecework-kubeconfig
  namespace: piecework-system
data:
  kubeconfig: |
    apiVersion: v1
    kind: Config
    clusters:
    - name: here
      cluster:
        server: https://kubernetes.default.svc
        certificate-authority: /var/run/secrets/kubernetes.io/serviceaccount/ca.crt
    users:
    - name: piecework-controllers
      user:
        tokenFile: /var/run/secrets/kubernetes.io/serviceaccount/token
    contexts:
    - name: here
      context: {cluster: here, user: piecework-controllers}
    current-context: here
