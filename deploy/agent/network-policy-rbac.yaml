# Lets `piecework agent` enforce NetworkPolicies on a Kubernetes cluster. This is separate from
# rbac.yaml because it reveals every Pod's spec to the nodes.
# See docs/guide/kubernetes.md.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: piecework-agent-network-policy
rules:
- apiGroups: [networking.k8s.io]
  resources: [networkpolicies]
  verbs: [list, watch]
- apiGroups: [""]
  resources: [namespaces, pods]
  verbs: [list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: piecework-agent-network-policy
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: piecework-agent-network-policy
subjects:
# This group includes kubelets. To exclude them, list the User system:node:NAME of each agent.
- apiGroup: rbac.authorization.k8s.io
  kind: Group
  name: system:nodes
