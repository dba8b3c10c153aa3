# A Job whose Pod creates other Pods through the API, waits for them and deletes them.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: pod-starter
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: pod-starter
rules:
- apiGroups: [""]
  resources: ["pods"]
  verbs: ["create", "get", "delete"]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: pod-starter
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: pod-starter
subjects:
- kind: ServiceAccount
  name: pod-starter
---
apiVersion: batch/v1
kind: Job
metadata:
  name: controller
spec:
  backoffLimit: 0
  template:
    spec:
      serviceAccountName: pod-starter
      restartPolicy: Never
      containers:
      - name: controller
        image: curlimages/curl
        command:
        - sh
        - -ec
        - |
          credentials=/var/run/secrets/kubernetes.io/serviceaccount
          pods=https://kubernetes.default.svc/api/v1/namespaces/$(cat $credentials/namespace)/pods
          call() {
            curl -sS --fail-with-body --cacert $credentials/ca.crt \
              -H "Authorization: Bearer $(cat $credentials/token)" \
              -H "Content-Type: application/json" "$@"
          }
          for part in 1 2 3; do
            call $pods -d '{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "part-'$part'"},
              "spec": {"restartPolicy": "Never", "containers": [{"name": "main", "image": "busybox",
                "command": ["sh", "-c", "echo part '$part'"]}]}}' > /dev/null
          done
          for part in 1 2 3; do
            until call $pods/part-$part | grep -q '"phase": *"Succeeded"'; do sleep 0.2; done
            echo "part $part is done"
            call -X DELETE $pods/part-$part > /dev/null
          done
          # The Role does not allow listing Pods.
          call $pods > /dev/null || echo "may not list"
