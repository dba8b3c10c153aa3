# The work queue: a single Redis Pod behind a Service.
apiVersion: v1
kind: Pod
metadata:
  name: redis-master
  labels:
    app: redis
spec:
  containers:
  - name: master
    image: redis
    command: ["redis-server", "--protected-mode", "no"]
    ports:
    - containerPort: 6379
    readinessProbe:
      tcpSocket: {port: 6379}
      periodSeconds: 1
---
apiVersion: v1
kind: Service
metadata:
  name: redis
spec:
  selector:
    app: redis
  ports:
  - port: 6379
    targetPort: 6379
