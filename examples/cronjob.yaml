# A CronJob that prints the time every minute. Try it:
#   kubectl apply -f examples/cronjob.yaml
#   kubectl get jobs --watch
#   kubectl create job now --from=cronjob/clock
#   kubectl patch cronjob clock -p '{"spec":{"suspend":true}}'
apiVersion: batch/v1
kind: CronJob
metadata:
  name: clock
spec:
  schedule: "* * * * *"
  timeZone: Europe/Paris
  concurrencyPolicy: Forbid
  startingDeadlineSeconds: 30
  successfulJobsHistoryLimit: 3
  failedJobsHistoryLimit: 1
  jobTemplate:
    spec:
      template:
        spec:
          containers:
          - name: clock
            image: busybox
            command: ["sh", "-c", "date; echo it is time"]
          restartPolicy: OnFailure
