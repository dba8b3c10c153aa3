# The PriorityClass is not defined.
apiVersion: batch/v1
kind: Job
metadata: {name: missing-priority-class}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      priorityClassName: spare-time
      containers:
      - name: main
        image: busybox
        command: [sh, -c, echo ran]
