# Runs i386-calls.c as a first process, a child, a hook, and a process that outlives its hook.
apiVersion: batch/v1
kind: Job
metadata: {name: i386-calls}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      terminationGracePeriodSeconds: 1
      securityContext: {runAsUser: 1000, seccompProfile: {type: RuntimeDefault}}
      initContainers:
      - {name: first, image: "with-volume:1", command: [i386-calls]}
      containers:
      - name: main
        image: with-volume:1
        command: [sh, -exc]
        args:
        - |
          i386-calls
          until test -s /tmp/code; do sleep 0.1; done
          exit `cat /tmp/code`
        lifecycle:
          postStart:
            exec:
              command:
              - sh
              - -c
              - |
                i386-calls || exit
                read hook rest < /proc/self/stat
                (
                  while kill -0 $hook; do sleep 0.1; done
                  i386-calls
                  echo $? > /tmp/code
                ) > /dev/null 2>&1 &
