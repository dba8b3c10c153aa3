# Permissions for `piecework controllers`. tests/control_plane/high_availability.rs checks that they
# suffice.
apiVersion: v1
kind: Namespace
metadata:
  name: piecework-system
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: piecework-controllers
  namespace: piecework-system
---
# Jobs with spec.managedBy: piecework.dev/job-controller.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: piecework-controllers
rules:
- apiGroups: [batch]
  resources: [jobs]
  verbs: [get, list, watch]
- apiGroups: [batch]
  resources: [jobs/status, jobs/finalizers]
  verbs: [update]
- apiGroups: [""]
  resources: [pods]
  verbs: [get, list, watch, create, delete, patch]
- apiGroups: [""]
  resources: [events]
  verbs: [create, patch]
# Only for Jobs with piecework.dev/inputs.
- apiGroups: [""]
  resources: [configmaps]
  verbs: [get]
# Only for dependencies on deleted Jobs and reruns.
- apiGroups: [piecework.dev]
  resources: [jobrecords]
  verbs: [get, list]
# The finalizer and delivery condition of webhooks. For piecework.dev/webhook-secret, also grant
# `get` on that Secret with a Role in its namespace.
- apiGroups: [batch]
  resources: [jobs, jobs/status]
  verbs: [patch]
# The bounds for retries with more memory.
- apiGroups: [""]
  resources: [limitranges, nodes, resourcequotas]
  verbs: [list]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: piecework-controllers
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: piecework-controllers
subjects:
- kind: ServiceAccount
  name: piecework-controllers
  namespace: piecework-system
---
# Bind this role only for --all-jobs, in a cluster whose built-in Job, CronJob and TTL controllers
# are disabled.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: piecework-controllers-all-jobs
rules:
- apiGroups: [batch]
  resources: [jobs]
  verbs: [create, update, patch, delete]
- apiGroups: [batch]
  resources: [cronjobs]
  verbs: [get, list, watch, update]
- apiGroups: [batch]
  resources: [cronjobs/status, cronjobs/finalizers]
  verbs: [update]
---
# Leader election.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: piecework-controllers
  namespace: kube-system
rules:
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  verbs: [create]
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  # The Lease names with and without --all-jobs. For a custom --managed-by, add its value with
  # punctuation replaced by hyphens.
  resourceNames: [piecework-controllers, piecework-dev-job-controller]
  verbs: [get, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: piecework-controllers
  namespace: kube-system
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: piecework-controllers
subjects:
- kind: ServiceAccount
  name: piecework-controllers
  namespace: piecework-system
