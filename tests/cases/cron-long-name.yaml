# The longest valid name. With a suffix of ten digits, the Pod hostnames would be too long.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: indexed-every-ten-seconds-xxxxxxxxxxxxxxxxxxxxxxxxxx
spec:
  schedule: "@every 10s"
  jobTemplate:
    spec:
      completionMode: Indexed
      completions: 2
      template:
        spec:
          restartPolicy: Never
          containers:
          - {name: main, image: busybox, command: ["true"]}
