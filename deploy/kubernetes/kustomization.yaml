# Runs piecework's Job controller in an existing cluster: kubectl apply -k deploy/kubernetes
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
- rbac.yaml
- kubeconfig.yaml
- deployment.yaml
