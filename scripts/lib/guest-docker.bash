# The steps of the `docker` scenario. Sourced by guest.bash.

start_docker() { # start_docker MEMBER
  # The guide's server has the default port.
  systemctl stop piecework-server
  systemctl start docker
  usermod --append --groups docker "$1"
}

stop_docker() {
  systemctl stop docker.socket docker
  systemctl start piecework-server
  retry node_is_ready
}

# The rest run as a member of the group docker.
image=localhost/piecework:test

# Runs the commands under a heading of the guide.
run_guide() {
  local commands
  commands=$(awk -v heading="## $1" '
    /^## / { is_chosen = $0 == heading }
    /^```/ { is_code = $0 == "```sh"; next }
    is_chosen && is_code' "$sources/docs/guide/docker.md")
  eval "${commands:?the guide has no commands under $1}"
}

in_image() { docker run --rm -v "$PWD:/work" -v piecework:/var/lib/piecework "$@"; }
print_exit_code() { "$@" >&2 && echo 0 || echo $?; }

# Builds app:1, a BusyBox whose file /version has the argument.
build_app() {
  mkdir -p app/{bin,tmp}
  cp /bin/busybox app/bin/
  for applet in $(busybox --list | grep -vx busybox); do ln -sf busybox "app/bin/$applet"; done
  echo "$1" > app/version
  tar -C app -c . | docker import --change 'ENV PATH=/bin' - app:1
}

write_job() { # write_job SCRIPT [POD-FIELD]
  cat > job.yaml <<JOB
apiVersion: batch/v1
kind: Job
metadata: {name: client}
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 300
  template:
    spec:
      restartPolicy: Never
      ${2:-}
      volumes: [{name: work, hostPath: {path: /work}}]
      containers:
      - name: main
        image: app:1
        command: [sh, -ec, '$1']
        resources: {limits: {memory: 64Mi, cpu: 500m}}
        volumeMounts: [{name: work, mountPath: /work}]
JOB
}

add_service() {
  cat >> job.yaml <<'SERVICE'
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  selector: {app: web}
  ports: [{port: 80, targetPort: 8080}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: web, image: "app:1", command: [httpd, -f, -p, "8080", -h, /]}]
SERVICE
}

check_image_runs_manifests() {
  run_guide "Use your own images"
  write_job 'until wget -T 5 -O /work/reply http://web/version; do sleep 1; done'
  add_service
  run_guide "Run a manifest"
  expect "a Service's reply in the mounted directory" first "$(cat reply)"

  write_job 'cat /sys/fs/cgroup/cpu.max > /work/quota; exec dd if=/dev/zero bs=200M count=1'
  expect "a failed Job's exit code" 1 "$(print_exit_code run_guide "Run a manifest")"
  expect "the CPU limit" "50000 100000" "$(cat quota)"
  # Another container reads the history.
  in_image $image why client | grep OOMKilled
  expect "a submission that would end with its container" 2 \
    "$(print_exit_code in_image --privileged $image submit job.yaml)"
}

# On such a network, the only resolver is on the container's loopback interface.
check_image_resolves_other_containers() {
  docker network create shared
  docker run --detach --name sibling --network shared app:1 httpd -f -h /
  for policy in ClusterFirst Default; do
    write_job "wget -O /work/$policy http://sibling/version" "dnsPolicy: $policy"
    in_image --privileged --network shared $image run job.yaml
    expect "another container's reply with $policy" first "$(cat $policy)"
  done
  docker rm --force sibling
}

check_image_without_privileges() {
  run_guide "Check a manifest"
  expect "a run without privileges" 2 "$(print_exit_code in_image $image run job.yaml 2> refusal)"
  grep -e --privileged refusal
  expect "a server without privileges" 1 "$(print_exit_code in_image $image server 2> refusal)"
  grep -e --privileged refusal
}

check_image_runs_ci_scripts() {
  expect "a script's Job" first "$(in_image --privileged --entrypoint '' $image sh -c \
    'piecework run --quiet --image app:1 -- cat /version | grep .')"
}

server_is_ready() { docker logs piecework 2>&1 | grep '^ready'; }
has_no_zombies() { docker exec piecework sh -c '! grep "^State:.Z" /proc/[0-9]*/status'; }

check_image_keeps_a_server() {
  run_guide "Keep a server"
  retry server_is_ready
  run_guide "Connect kubectl"
  sed 's/image: busybox/image: app:1/' "$sources/tests/cases/machine-shutdown.yaml" |
    kubectl apply -f -
  retry kubectl exec job/machine-shutdown -c main -- test -s /scratch/trace
  docker exec piecework sh -c '(true &) | cat'
  retry has_no_zombies

  run_guide "Stop the server"
  expect "the server's exit code" 0 "$(docker wait piecework)"
  docker rm piecework
  run_guide "Keep a server"
  retry server_is_ready
  kubectl wait --for=condition=Complete job/machine-shutdown --timeout=300s
  expect "termination order" "began pre-stop main-saved sidecar-ended" "$(kubectl logs -c main \
    "$(kubectl get pods --field-selector status.phase=Succeeded -o name)" | xargs)"
  kubectl get pods -o json | grep '"type": "DisruptionTarget"'
  run_guide "Stop the server"
  unset KUBECONFIG
}

check_images_from_docker() {
  for version in second third; do
    build_app $version
    expect "the latest build" $version \
      "$(piecework run --quiet --images-from docker --image app:1 -- cat /version < /dev/null)"
  done
}

check_docker() {
  sources=$PWD
  cd
  docker load -i "$sources/piecework.oci.tar"
  build_app first
  check_image_runs_manifests
  check_image_resolves_other_containers
  check_image_without_privileges
  check_image_runs_ci_scripts
  check_image_keeps_a_server
  check_images_from_docker
}
