# The Dask operator and one DaskJob. ./run fills in the words in capitals.
apiVersion: v1
kind: ServiceAccount
metadata: {name: dask-operator}
---
# Enough for a temporary server. Elsewhere, use the narrower role in the operator's Helm chart.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: dask-operator}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cluster-admin}
subjects: [{kind: ServiceAccount, namespace: default, name: dask-operator}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: dask-operator}
spec:
  selector: {matchLabels: {app: dask-operator}}
  template:
    metadata: {labels: {app: dask-operator}}
    spec:
      serviceAccountName: dask-operator
      containers:
      - name: operator
        image: piecework.dev/host
        command: [VENV_BIN/kopf, run, --all-namespaces, -m, dask_kubernetes.operator.controller]
---
apiVersion: kubernetes.dask.org/v1
kind: DaskJob
metadata: {name: STEP}
spec:
  job:
    spec:
      restartPolicy: Never
      containers:
      - name: client
        image: piecework.dev/host
        command: [VENV_BIN/python, -c]
        args:
        - |
          from distributed import Client

          def succeed():
              return 6 * 7

          def fail():
              raise FileNotFoundError("input is missing")

          with Client(timeout=300) as client:
              print("result:", client.submit(STEP).result())
  cluster:
    spec:
      scheduler:
        spec:
          containers:
          - name: scheduler
            image: piecework.dev/host
            command: [VENV_BIN/dask, scheduler]
            ports: [{name: tcp-comm, containerPort: 8786}]
            readinessProbe: {tcpSocket: {port: tcp-comm}, periodSeconds: 1}
        service:
          type: ClusterIP
          selector: {dask.org/cluster-name: STEP, dask.org/component: scheduler}
          ports: [{name: tcp-comm, port: 8786}]
      worker:
        replicas: 1
        spec:
          containers:
          - name: worker
            image: piecework.dev/host
            command: [VENV_BIN/dask, worker, --no-nanny, --name, $(DASK_WORKER_NAME)]
