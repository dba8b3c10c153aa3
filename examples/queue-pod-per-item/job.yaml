# Each Pod processes one item from the queue, so completions equals the number of items.
apiVersion: batch/v1
kind: Job
metadata:
  name: job-wq-1
spec:
  completions: 8
  parallelism: 2
  template:
    metadata:
      name: job-wq-1
    spec:
      containers:
      - name: c
        image: redis
        command:
        - sh
        - -c
        - |
          item=$(redis-cli -h redis LMOVE job1 job1:taken LEFT RIGHT)
          [ -n "$item" ] || { echo "the queue is empty" >&2; exit 1; }
          echo "Processing $item"
          redis-cli -h redis RPUSH job1:done "$item" > /dev/null
      restartPolicy: OnFailure
