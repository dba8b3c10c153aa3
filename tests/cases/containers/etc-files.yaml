# Changes to resolv.conf outlive a container. The hosts file is shared too, but is restored whenever
# a container starts. A Pod cannot fill the node's memory through them.
apiVersion: batch/v1
kind: Job
metadata: {name: etc-files}
spec:
  backoffLimit: 3
  template:
    spec:
      restartPolicy: OnFailure
      initContainers:
      - name: restarted
        image: busybox
        command: [sh, -exc]
        args:
        - |
          grep again /etc/resolv.conf || { echo search again >> /etc/resolv.conf; exit 1; }
          ! head -c 8m /dev/zero > /etc/hosts
      - name: sidecar
        image: busybox
        restartPolicy: Always
        command: [sh, -exc]
        args:
        - |
          trap "exit 0" TERM
          until grep ping /etc/hosts; do sleep 0.1; done
          echo 192.0.2.2 pong >> /etc/hosts
          sleep 100000 & wait
      containers:
      - name: main
        image: busybox
        securityContext: {readOnlyRootFilesystem: true}
        command: [sh, -exc]
        args:
        - |
          grep again /etc/resolv.conf
          grep localhost /etc/hosts
          echo 192.0.2.1 ping >> /etc/hosts
          until grep pong /etc/hosts; do sleep 0.1; done
          ! touch /etc/resolv.conf
