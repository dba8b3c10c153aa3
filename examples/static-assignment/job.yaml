# Each Pod selects its work item by its completion index.
apiVersion: batch/v1
kind: Job
metadata:
  name: indexed-job
spec:
  completions: 5
  parallelism: 3
  completionMode: Indexed
  template:
    spec:
      restartPolicy: Never
      containers:
      - name: worker
        image: busybox
        command:
        - sh
        - -c
        - |
          set -- foo bar baz qux xyz
          shift "$JOB_COMPLETION_INDEX"
          echo "$1" | rev
