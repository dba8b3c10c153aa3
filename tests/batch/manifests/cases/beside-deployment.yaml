# The Job fetches a page from a Deployment.
apiVersion: apps/v1
kind: Deployment
metadata: {name: store}
spec:
  selector:
    matchLabels: {app: store}
  template:
    metadata:
      labels: {app: store}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: main
        image: busybox
        command: [sh, -c, echo ran > /tmp/index.html; exec httpd -f -p 8080 -h /tmp]
---
apiVersion: v1
kind: Service
metadata: {name: store}
spec:
  selector: {app: store}
  ports:
  - {port: 8080}
---
apiVersion: batch/v1
kind: Job
metadata: {name: beside-deployment}
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 60
  template:
    spec:
      restartPolicy: Never
      containers:
      - name: main
        image: busybox
        command: [sh, -c, 'until timeout 2 wget -qO- http://store:8080; do sleep 1; done']
