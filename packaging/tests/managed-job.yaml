apiVersion: batch/v1
kind: Job
metadata: {name: managed}
spec:
  managedBy: piecework.dev/job-controller
  template:
    spec:
      restartPolicy: Never
      containers:
      - {name: main, image: busybox, imagePullPolicy: Never, command: [echo, hello]}
