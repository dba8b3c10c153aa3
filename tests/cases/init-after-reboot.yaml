# A reboot empties the memory volume, so the Job completes only if the init container reruns.
apiVersion: batch/v1
kind: Job
metadata: {name: init-after-reboot}
spec:
  backoffLimit: 3
  template:
    spec:
      restartPolicy: OnFailure
      initContainers:
      - name: prepare
        image: busybox
        imagePullPolicy: IfNotPresent
        command: [sh, -ec]
        args: [echo prepared > /settings/value]
        volumeMounts:
        - {name: settings, mountPath: /settings}
      volumes:
      - name: settings
        emptyDir: {medium: Memory}
      - name: work
        emptyDir: {}
      containers:
      - name: main
        image: busybox
        imagePullPolicy: IfNotPresent
        command: [sh, -ec]
        args:
        - |
          cat /settings/value
          if [ ! -e /scratch/began ]; then touch /scratch/began; sleep 3600; fi
        volumeMounts:
        - {name: settings, mountPath: /settings}
        - {name: work, mountPath: /scratch}
