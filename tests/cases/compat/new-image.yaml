# Runs until its image is replaced, which is how some workflow engines stop a container.
apiVersion: batch/v1
kind: Job
metadata: {name: new-image}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      volumes: [{name: state, emptyDir: {}}]
      containers:
      - name: main
        image: busybox
        command:
        - sh
        - -exc
        - |
          if [ -e /state/ran ]; then exit 0; fi
          trap 'exit 1' TERM
          touch /state/ran
          sleep 1000 & wait
        volumeMounts: [{name: state, mountPath: /state}]
        readinessProbe: {exec: {command: [test, -e, /state/ran]}, periodSeconds: 1}
