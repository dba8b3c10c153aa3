# An installation would run nothing.
apiVersion: batch/v1
kind: Job
metadata: {name: reindex, annotations: {helm.sh/hook: post-upgrade}}
spec:
  template:
    spec:
      restartPolicy: Never
      containers:
      - name: main
        image: busybox
        command: [sh, -c, 'echo ran']
