# An init container writes variables for a container that does not mount the volume.
apiVersion: batch/v1
kind: Job
metadata: {name: env-file}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      volumes: [{name: env, emptyDir: {}}]
      initContainers:
      - name: write
        image: busybox
        command:
        - sh
        - -exc
        - |
          echo "HOST='db one'" > /env/app.env
        volumeMounts: [{name: env, mountPath: /env}]
      containers:
      - name: main
        image: busybox
        command:
        - sh
        - -exc
        - |
          test "$DB,${EXTRA-unset}" = "db one,unset"
        env:
        - name: DB
          valueFrom: {fileKeyRef: {volumeName: env, path: app.env, key: HOST}}
        - name: EXTRA
          valueFrom: {fileKeyRef: {volumeName: env, path: absent, key: A, optional: true}}
