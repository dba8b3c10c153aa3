# A template with variables in names and a number. The command has one of its own.
apiVersion: batch/v1
kind: Job
metadata: {name: import-${STAGE}, labels: {stage: $STAGE}}
spec:
  backoffLimit: {{ retries }}
  template:
    spec:
      restartPolicy: Never
      containers:
      - name: main
        image: busybox:${TAG}
        command: [sh, -c, 'w=ran; echo ${w}']
