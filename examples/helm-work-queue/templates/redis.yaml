apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}-redis
spec:
  # Two servers behind one Service would each hold a part of the queue.
  strategy: {type: Recreate}
  selector:
    matchLabels:
      app: {{ .Release.Name }}-redis
  template:
    metadata:
      labels:
        app: {{ .Release.Name }}-redis
    spec:
      containers:
      - name: redis
        image: {{ .Values.image }}
        imagePullPolicy: IfNotPresent
        command: [redis-server, --protected-mode, "no", --save, ""]
        args: [--maxmemory, {{ .Values.redis.maxMemory | quote }}]
        readinessProbe:
          tcpSocket: {port: 6379}
          periodSeconds: 1
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-redis
spec:
  selector:
    app: {{ .Release.Name }}-redis
  ports:
  - port: 6379
