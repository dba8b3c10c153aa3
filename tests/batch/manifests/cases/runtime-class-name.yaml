# The RuntimeClass is not defined.
apiVersion: batch/v1
kind: Job
metadata: {name: runtime-class-name}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      runtimeClassName: nvidia
      containers:
      - name: main
        image: busybox
        command: [sh, -c, echo ran]
