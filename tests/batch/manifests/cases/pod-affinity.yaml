# No Pod satisfies the required affinity.
apiVersion: batch/v1
kind: Job
metadata: {name: pod-affinity}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      affinity:
        podAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - topologyKey: kubernetes.io/hostname
            labelSelector:
              matchLabels: {app: store}
      containers:
      - name: main
        image: busybox
        command: [sh, -c, echo ran]
