# The ServiceAccount is not defined.
apiVersion: batch/v1
kind: Job
metadata: {name: missing-service-account}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      serviceAccountName: migrator
      containers:
      - name: main
        image: busybox
        command: [sh, -c, echo ran]
