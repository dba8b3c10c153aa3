apiVersion: v1
kind: Service
metadata: {name: db, namespace: shop}
spec:
  clusterIP: None
  selector: {app: db}
  ports: [{port: 5432}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db, namespace: shop}
spec:
  serviceName: db
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      containers:
      - name: main
        image: postgres:15
        env: [{name: POSTGRES_PASSWORD, value: example}]
        readinessProbe:
          exec: {command: [pg_isready, --host=127.0.0.1, --username=postgres]}
          periodSeconds: 1
          timeoutSeconds: 30
---
apiVersion: batch/v1
kind: Job
metadata: {name: migrate, namespace: shop}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      containers:
      - name: main
        image: migrate:dev
        env:
        - {name: PGHOST, value: db-0.db}
        - {name: PGUSER, value: postgres}
        - {name: PGPASSWORD, value: example}
