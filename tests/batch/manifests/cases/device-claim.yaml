# The Pod uses dynamic resource allocation.
apiVersion: resource.k8s.io/v1
kind: ResourceClaimTemplate
metadata: {name: card}
spec:
  spec:
    devices:
      requests:
      - name: card
        exactly: {deviceClassName: card.example.com}
---
apiVersion: batch/v1
kind: Job
metadata: {name: device-claim}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      resourceClaims:
      - {name: card, resourceClaimTemplateName: card}
      containers:
      - name: main
        image: busybox
        command: [sh, -c, echo ran]
        resources:
          claims:
          - {name: card}
