# An export of a CronJob with its bound claim, an operator's Secret and a Deployment.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data, uid: a1, annotations: {pv.kubernetes.io/bind-completed: "yes"}}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}, volumeName: pvc-a1}
status: {phase: Bound}
---
apiVersion: v1
kind: Secret
metadata:
  name: word
  ownerReferences: [{apiVersion: example.com/v1, kind: Vault, name: word, uid: b2}]
data: {word: cmFuCg==}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, uid: c3, resourceVersion: "7", generation: 4}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}, creationTimestamp: null}
    spec:
      terminationGracePeriodSeconds: 0
      containers: [{name: main, image: busybox, command: [sleep, "60"]}]
status: {observedGeneration: 4, readyReplicas: 1}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: report, uid: d4, resourceVersion: "8"}
spec:
  schedule: "@yearly"
  jobTemplate:
    spec:
      activeDeadlineSeconds: 60
      template:
        spec:
          restartPolicy: Never
          volumes:
          - {name: data, persistentVolumeClaim: {claimName: data}}
          - {name: word, secret: {secretName: word}}
          containers:
          - name: main
            image: busybox
            command: [cat, /word/word]
            volumeMounts: [{name: data, mountPath: /data}, {name: word, mountPath: /word}]
status: {lastScheduleTime: "2020-01-01T00:00:00Z"}
