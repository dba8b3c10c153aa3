# There is a CronJob but no Job.
apiVersion: batch/v1
kind: CronJob
metadata: {name: cronjob-only}
spec:
  schedule: 0 3 * * *
  jobTemplate:
    spec:
      backoffLimit: 0
      template:
        spec:
          restartPolicy: Never
          containers:
          - name: main
            image: busybox
            command: [sh, -c, echo ran]
