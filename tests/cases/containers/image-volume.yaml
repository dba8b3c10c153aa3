# A volume that the image declares can hold an overlay, as Docker in Docker requires.
apiVersion: batch/v1
kind: Job
metadata: {name: image-volume}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      containers:
      - name: main
        image: with-volume:1
        imagePullPolicy: IfNotPresent
        command: [sh, -ec]
        args:
        - |
          cd /store; mkdir lower upper work merged
          mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work overlay merged
          echo mounted
        securityContext: {privileged: true}
