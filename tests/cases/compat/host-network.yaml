# Clients and servers in both the Pod network and the host network, on a node at 127.0.0.1.
apiVersion: v1
kind: Service
metadata: {name: in-pod}
spec:
  selector: {app: in-pod}
  ports: [{port: 80, targetPort: web}]
---
apiVersion: v1
kind: Service
metadata: {name: on-host}
spec:
  selector: {app: on-host}
  ports: [{port: 80, targetPort: web}]
---
apiVersion: v1
kind: Service
metadata: {name: peers}
spec:
  clusterIP: None
  selector: {app: on-host}
---
apiVersion: v1
kind: Service
metadata: {name: udp}
spec:
  ports: [{port: 53, protocol: UDP}]
---
apiVersion: v1
kind: Pod
metadata: {name: in-pod, labels: {app: in-pod}}
spec:
  containers:
  - name: main
    image: busybox
    command:
    - sh
    - -exc
    - |
      trap exit TERM
      httpd -f -p 8080 -h /etc & wait
    ports: [{name: web, containerPort: 8080}]
---
apiVersion: v1
kind: Pod
metadata: {name: on-host, labels: {app: on-host}}
spec:
  hostNetwork: true
  hostname: leader
  subdomain: peers
  containers:
  - name: main
    image: busybox
    command:
    - sh
    - -exc
    - |
      trap exit TERM
      httpd -f -p 8080 -h /etc & wait
    ports: [{name: web, containerPort: 8080}]
---
apiVersion: batch/v1
kind: Job
metadata: {name: from-pod}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      containers:
      - name: main
        image: busybox
        command:
        - sh
        - -exc
        - |
          for name in in-pod on-host leader.peers:8080; do
            until timeout 2 wget -qO- http://$name/hosts; do sleep 0.1; done
          done
---
apiVersion: batch/v1
kind: Job
metadata: {name: from-host}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      containers:
      - name: main
        image: busybox
        command:
        - sh
        - -exc
        - |
          for name in in-pod on-host leader.peers:8080; do
            until timeout 2 wget -qO- http://$name/hosts; do sleep 0.1; done
          done
