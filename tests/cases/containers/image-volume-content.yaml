# Image volumes start with the image's content in every run, nest within other volumes, and give way
# to a volume of the Pod at the same path.
apiVersion: batch/v1
kind: Job
metadata: {name: image-volume-content}
spec:
  backoffLimit: 3
  template:
    spec:
      restartPolicy: OnFailure
      volumes: [{name: pod, emptyDir: {}}]
      containers:
      - name: main
        image: with-volume:1
        securityContext: {readOnlyRootFilesystem: true}
        volumeMounts:
        - {name: pod, mountPath: /pod}
        - {name: pod, mountPath: /replaced}
        - {name: pod, mountPath: /data/pod}
        command: [sh, -exc]
        args:
        - |
          for directory in /data/directory /data/inner /pod/nested; do
            grep -x image $directory/file
            echo changed > $directory/file
          done
          test ! -e /replaced/file
          test -e /pod/restarted || { touch /data/pod/restarted; exit 1; }
