# A finished Job of a CronJob, and a Service, as another cluster stored them.
apiVersion: batch/v1
kind: Job
metadata:
  name: report-1
  uid: a1
  ownerReferences: [{apiVersion: batch/v1, kind: CronJob, name: report, uid: b2}]
spec:
  selector: {matchLabels: {controller-uid: a1}}
  template:
    metadata: {labels: {controller-uid: a1, job-name: report-1}}
    spec:
      restartPolicy: Never
      containers:
      - name: main
        image: busybox
        command: [sh, -c, 'echo ran']
status: {failed: 1}
---
apiVersion: v1
kind: Service
metadata: {name: db, uid: c3}
spec: {clusterIP: 192.0.2.7, clusterIPs: [192.0.2.7], ports: [{port: 80}]}
