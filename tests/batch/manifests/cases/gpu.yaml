# The container requests a GPU.
apiVersion: batch/v1
kind: Job
metadata: {name: gpu}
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
          limits: {nvidia.com/gpu: 1}
