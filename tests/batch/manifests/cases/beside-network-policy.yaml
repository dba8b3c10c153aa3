# A NetworkPolicy denies all ingress.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: no-callers}
spec:
  podSelector: {}
  policyTypes: [Ingress]
---
apiVersion: batch/v1
kind: Job
metadata: {name: beside-network-policy}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      containers:
      - name: main
        image: busybox
        command: [sh, -c, echo ran]
