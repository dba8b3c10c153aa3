# An inline volume needs a CSI driver.
apiVersion: batch/v1
kind: Job
metadata: {name: csi-volume}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      volumes:
      - name: data
        csi:
          driver: bucket.example.com
          volumeAttributes: {bucket: samples}
      containers:
      - name: main
        image: busybox
        command: [sh, -c, echo ran]
        volumeMounts:
        - {name: data, mountPath: /data}
