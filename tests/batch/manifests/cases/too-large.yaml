# The requests exceed any machine.
apiVersion: batch/v1
kind: Job
metadata: {name: too-large}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      containers:
      - name: main
        image: busybox
        command: [sh, -c, echo ran]
        resources:
          requests: {cpu: '2000', memory: 64Ti}
