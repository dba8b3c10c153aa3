# The headless Service gives each Pod the DNS name JOB-INDEX.SERVICE.
apiVersion: v1
kind: Service
metadata:
  name: headless-svc
spec:
  clusterIP: None
  selector:
    job-name: example-job
---
apiVersion: batch/v1
kind: Job
metadata:
  name: example-job
spec:
  completions: 4
  parallelism: 4
  completionMode: Indexed
  template:
    spec:
      subdomain: headless-svc
      restartPolicy: Never
      containers:
      - name: c
        image: busybox
        command:
        - sh
        - -c
        - |
          echo "I am $(hostname -f)"
          if [ "$JOB_COMPLETION_INDEX" != 0 ]; then
            # Workers serve their result to one client.
            echo "$((JOB_COMPLETION_INDEX * JOB_COMPLETION_INDEX))" | nc -l -p 7000
            exit
          fi
          # Index 0 fetches each worker's result, retrying until its name resolves.
          sum=0
          for i in 1 2 3; do
            part=
            until [ -n "$part" ]; do
              part=$(nc -w 10 "example-job-$i.headless-svc" 7000 < /dev/null 2> /dev/null) ||
                sleep 0.1
            done
            sum=$((sum + part))
          done
          echo "sum of squares: $sum"
