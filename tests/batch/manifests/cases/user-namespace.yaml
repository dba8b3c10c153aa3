# The Pod has its own user namespace.
apiVersion: batch/v1
kind: Job
metadata: {name: user-namespace}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      hostUsers: false
      containers:
      - name: main
        image: busybox
        command: [sh, -c, cat /proc/self/uid_map]
