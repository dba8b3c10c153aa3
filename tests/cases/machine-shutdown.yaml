# A host shutdown must run preStop, stop the sidecar last and set DisruptionTarget.
# The replacement Pod prints the order of events.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: machine-shutdown}
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 1Mi}
---
apiVersion: batch/v1
kind: Job
metadata: {name: machine-shutdown}
spec:
  backoffLimit: 0
  podFailurePolicy:
    rules:
    - action: Ignore
      onPodConditions:
      - {type: DisruptionTarget}
  template:
    spec:
      restartPolicy: Never
      initContainers:
      - name: proxy
        image: busybox
        imagePullPolicy: IfNotPresent
        command: [sh, -ec]
        args:
        - |
          trap "echo sidecar-ended >> /scratch/trace; exit 0" TERM
          while :; do sleep 1; done
        restartPolicy: Always
        volumeMounts:
        - {name: work, mountPath: /scratch}
      volumes:
      - name: work
        persistentVolumeClaim: {claimName: machine-shutdown}
      containers:
      - name: main
        image: busybox
        imagePullPolicy: IfNotPresent
        command: [sh, -ec]
        args:
        - |
          if [ -e /scratch/trace ]; then cat /scratch/trace; exit 0; fi
          trap "sleep 3; echo main-saved >> /scratch/trace; exit 75" TERM
          echo began > /scratch/trace
          while :; do sleep 1; done
        volumeMounts:
        - {name: work, mountPath: /scratch}
        lifecycle:
          preStop:
            exec:
              command: [sh, -c, echo pre-stop >> /scratch/trace]
