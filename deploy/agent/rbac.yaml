# Permissions that `piecework agent` needs on a Kubernetes cluster in addition to a kubelet's.
# `piecework server` grants them automatically.
# See docs/guide/kubernetes.md.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: piecework-agent
rules:
# The agent implements Services and cluster DNS for its Pods.
- apiGroups: [discovery.k8s.io]
  resources: [endpointslices]
  verbs: [list, watch]
# It also maintains routes to the Pod networks of other nodes.
- apiGroups: [""]
  resources: [nodes]
  verbs: [list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: piecework-agent
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: piecework-agent
subjects:
# This group includes kubelets. To exclude them, list the User system:node:NAME of each agent.
- apiGroup: rbac.authorization.k8s.io
  kind: Group
  name: system:nodes
