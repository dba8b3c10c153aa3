# This network namespace is the host, and `neighbour` is another machine on its network.
touch neighbour
unshare --net=neighbour true
ip link set lo up
ip link add uplink type veth peer name uplink netns "$PWD/neighbour"
ip address add 192.0.2.1/24 dev uplink
ip link set uplink up
nsenter --net=neighbour sh -ec 'ip address add 192.0.2.2/24 dev uplink; ip link set uplink up'

cat >web.yaml <<'END'
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: LoadBalancer, selector: {app: web}, ports: [{port: 80, nodePort: 30080}]}
---
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  terminationGracePeriodSeconds: 0
  containers:
    - name: main
      image: busybox
      command: [sh, -c, 'mkdir /www; echo hello >/www/index.html; httpd -f -h /www']
      ports: [{containerPort: 80, hostPort: 8080}]
END
export -f exits equals eventually
# shellcheck disable=SC2016
piecework with -- bash -exc '
  piecework apply -f web.yaml
  for port in 30080 8080; do
    eventually "curl -sm 5 127.0.0.1:$port | grep hello"
    # The code 7 means that the connection was refused.
    exits 7 curl -sm 30 192.0.2.1:$port
    exits 7 nsenter --net=neighbour curl -sm 30 192.0.2.1:$port
  done'
