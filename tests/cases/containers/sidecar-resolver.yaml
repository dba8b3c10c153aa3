# A sidecar rewrites /etc/resolv.conf, and the main container sees the change.
apiVersion: batch/v1
kind: Job
metadata: {name: sidecar-resolver}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      initContainers:
      - name: tunnel
        image: busybox
        imagePullPolicy: IfNotPresent
        command: [sh, -ec]
        args:
        - |
          trap "exit 0" TERM
          echo nameserver 192.0.2.53 > /etc/resolv.conf
          while :; do sleep 1; done
        restartPolicy: Always
        startupProbe:
          exec:
            command: [grep, -q, 192.0.2.53, /etc/resolv.conf]
          periodSeconds: 1
          failureThreshold: 20
      containers:
      - name: main
        image: busybox
        imagePullPolicy: IfNotPresent
        command: [sh, -ec]
        args: [cat /etc/resolv.conf; grep -q 192.0.2.53 /etc/resolv.conf]
