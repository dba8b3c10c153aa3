# No node has the selected label.
apiVersion: batch/v1
kind: Job
metadata: {name: node-selector}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      nodeSelector: {example.com/pool: batch}
      containers:
      - name: main
        image: busybox
        command: [sh, -c, echo ran]
