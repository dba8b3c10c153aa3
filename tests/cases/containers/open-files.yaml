# A program opens 1,500 files without raising its soft limit.
apiVersion: batch/v1
kind: Job
metadata: {name: open-files}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      containers:
      - name: main
        image: busybox
        imagePullPolicy: IfNotPresent
        command: [sh, -ec]
        args:
        - |
          ulimit -Sn; ulimit -Hn
          mkdir /tmp/parts; cd /tmp/parts
          for i in $(seq 1500); do echo $i > $i; done
          paste * > ../all
          wc -w < ../all
