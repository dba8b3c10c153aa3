# The Secret is not defined.
apiVersion: batch/v1
kind: Job
metadata: {name: missing-secret}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      containers:
      - name: main
        image: busybox
        command: [sh, -c, echo ran]
        env:
        - name: WORD
          valueFrom:
            secretKeyRef: {name: database, key: word}
