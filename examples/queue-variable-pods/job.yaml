# A work queue Job leaves completions unset. Once a Pod finds the queue empty and succeeds, no new
# Pods start, and the Job completes when the rest have exited.
apiVersion: batch/v1
kind: Job
metadata:
  name: job-wq-2
spec:
  parallelism: 2
  template:
    metadata:
      name: job-wq-2
    spec:
      containers:
      - name: c
        image: redis
        command: ["sh", "/work/worker.sh"]
        volumeMounts:
        - name: work
          mountPath: /work
      volumes:
      - name: work
        configMap:
          name: worker
      restartPolicy: OnFailure
