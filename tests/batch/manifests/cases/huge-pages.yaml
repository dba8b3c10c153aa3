# The container requests huge pages.
apiVersion: batch/v1
kind: Job
metadata: {name: huge-pages}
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
          limits: {hugepages-2Mi: 4Mi, memory: 64Mi}
