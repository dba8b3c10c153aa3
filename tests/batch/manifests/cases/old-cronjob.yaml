# Kubernetes 1.25 removed this version.
apiVersion: batch/v1beta1
kind: CronJob
metadata: {name: report}
spec:
  schedule: '@weekly'
  jobTemplate:
    spec:
      template:
        spec:
          restartPolicy: Never
          containers: [{name: main, image: busybox, command: [echo, ran]}]
