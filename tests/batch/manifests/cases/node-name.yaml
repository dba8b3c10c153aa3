# The Pod is assigned to an unknown node.
apiVersion: batch/v1
kind: Job
metadata: {name: node-name}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      nodeName: worker-7
      containers:
      - name: main
        image: busybox
        command: [sh, -c, echo ran]
