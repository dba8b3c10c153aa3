# A privileged container has the host's cgroup controllers, as nested container engines require.
apiVersion: batch/v1
kind: Job
metadata: {name: privileged-cgroups}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      volumes: [{name: host, hostPath: {path: /sys/fs/cgroup}}]
      containers:
      - name: main
        image: busybox
        command:
        - sh
        - -exc
        - |
          cd /sys/fs/cgroup
          for name in devices freezer blkio cpuset io; do
            if [ -e /host/$name/tasks ]; then mkdir $name/nested; fi
            if grep -sw $name /host/cgroup.controllers; then grep -w $name cgroup.controllers; fi
          done
        securityContext: {privileged: true}
        volumeMounts: [{name: host, mountPath: /host, readOnly: true}]
