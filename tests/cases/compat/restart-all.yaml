# One exit code reruns the init container and all others, whether finished or running.
apiVersion: batch/v1
kind: Job
metadata: {name: restart-all}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      volumes: [{name: state, emptyDir: {}}]
      initContainers:
      - name: init
        image: busybox
        command:
        - sh
        - -exc
        - |
          if [ -e /state/first ]; then touch /state/second; fi
          touch /state/first
        volumeMounts: [{name: state, mountPath: /state}]
      containers:
      - name: finished
        image: busybox
        command:
        - sh
        - -exc
        - |
          test -e /state/second || { touch /state/failed; exit 1; }
        volumeMounts: [{name: state, mountPath: /state}]
      - name: running
        image: busybox
        command:
        - sh
        - -exc
        - |
          test -e /state/second || sleep 1000
        volumeMounts: [{name: state, mountPath: /state}]
      - name: trigger
        image: busybox
        command:
        - sh
        - -exc
        - |
          until [ -e /state/failed ]; do sleep 0.1; done
          test -e /state/second || exit 88
        volumeMounts: [{name: state, mountPath: /state}]
        restartPolicy: Never
        restartPolicyRules:
        - {action: RestartAllContainers, exitCodes: {operator: In, values: [88]}}
