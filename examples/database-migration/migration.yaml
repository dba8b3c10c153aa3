apiVersion: batch/v1
kind: Job
metadata:
  name: migrate
spec:
  backoffLimit: 3
  template:
    spec:
      restartPolicy: Never
      containers:
      - name: psql
        image: postgres:15
        workingDir: /migrations
        command: [sh, -c, "cat *.sql | psql --single-transaction --set=ON_ERROR_STOP=1 --file=-"]
        env:
        - {name: PGHOST, value: postgres-0.postgres}
        - {name: PGUSER, value: shop}
        - name: PGPASSWORD
          valueFrom:
            secretKeyRef: {name: postgres, key: password}
        volumeMounts:
        - {name: migrations, mountPath: /migrations}
      volumes:
      - name: migrations
        configMap: {name: migrations}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: migrations
data:
  001-customers.sql: |
    CREATE TABLE customers (id serial PRIMARY KEY, name text NOT NULL);
    INSERT INTO customers (name) VALUES ('Ada'), ('Grace');
  002-email.sql: |
    ALTER TABLE customers ADD COLUMN email text UNIQUE;
    UPDATE customers SET email = lower(name) || '@example.com';
    SELECT * FROM customers ORDER BY id;
---
apiVersion: v1
kind: Secret
metadata:
  name: postgres
stringData:
  password: example
---
apiVersion: v1
kind: Service
metadata:
  name: postgres
spec:
  clusterIP: None
  selector: {app: postgres}
  ports:
  - port: 5432
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: postgres
spec:
  serviceName: postgres
  selector:
    matchLabels: {app: postgres}
  template:
    metadata:
      labels: {app: postgres}
    spec:
      containers:
      - name: postgres
        image: postgres:15
        env:
        - {name: PGDATA, value: /var/lib/postgresql/data/pgdata}
        - {name: POSTGRES_USER, value: shop}
        - name: POSTGRES_PASSWORD
          valueFrom:
            secretKeyRef: {name: postgres, key: password}
        readinessProbe:
          exec:
            command: [pg_isready, --host=127.0.0.1, --username=shop]
          periodSeconds: 1
          timeoutSeconds: 10
        volumeMounts:
        - {name: data, mountPath: /var/lib/postgresql/data}
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Delete
  volumeClaimTemplates:
  - metadata:
      name: data
    spec:
      accessModes: [ReadWriteOnce]
      resources:
        requests: {storage: 1Gi}
