# The checks of scripts/test-dist. Runs in the Debian root, in the directory with the packages.
# Usage: bash guest.bash tarball|deb|wheel|image
set -Eeuo pipefail
trap 'echo "FAILED at line $LINENO: $BASH_COMMAND" >&2' ERR
export DEBIAN_FRONTEND=noninteractive

expect() { # expect DESCRIPTION EXPECTED ACTUAL
  [ "$2" = "$3" ] || { echo "FAILED $1: expected '$2', got '$3'"; exit 1; }
  echo "ok $1"
}

retry() {
  local deadline=$((SECONDS + 120))
  until "$@" > /dev/null 2>&1; do
    [ $SECONDS -lt $deadline ] || { "$@"; return; }
    sleep 0.2
  done
}

quietly() { "$@" > /tmp/output 2>&1 || { echo "FAILED $*"; cat /tmp/output; exit 1; }; }
apt_get() { quietly apt-get --yes -o Dpkg::Options::=--force-unsafe-io "$@"; }
as_alice() { runuser --login alice --command "${*@Q}"; }
node_is_ready() { piecework get node "$1" | grep -w Ready; }
show_server() { systemctl show --value --property "$1" piecework-server; }
unpack_tarball() { tar -xzf piecework-*-linux.tar.gz -C /usr/local --strip-components 1; }

check_contents() { # check_contents BINARY LICENCE_DIR
  local component
  tar -xzOf piecework-*-linux.tar.gz --wildcards '*/bin/piecework' | cmp - "$1"
  for component in ^tokio ^preact zstd/LICENSE mimalloc/ BoringSSL; do
    grep -q "$component" "$2/third-party.txt"
  done
  echo "ok binary and licences"
}

check_run() { # check_run DESCRIPTION PIECEWORK...
  local output
  quietly "${@:2}" image import /srv/busybox
  output=$("${@:2}" run --image busybox -- echo hello)
  expect "$1" hello "$output"
}

check_submit() { # check_submit JOB PIECEWORK...
  quietly "${@:2}" submit --name "$1" --image busybox -- echo hello
  quietly "${@:2}" wait "job/$1" --timeout 2m
  expect "Job $1" hello "$("${@:2}" logs "job/$1")"
}

check_help() { # check_help PREFIX
  quietly ls "$1"/share/{man/man1/piecework{,-run}.1*,zsh/*/_piecework,fish/*/piecework.fish}
  quietly bash -c ". $1/share/bash-completion/completions/piecework && complete -p piecework"
  echo "ok man pages and completions"
}

start_server() {
  systemctl --quiet enable --now piecework-server
  retry node_is_ready "$1"
}

test_tarball() {
  unpack_tarball
  check_contents /usr/local/bin/piecework /usr/local/share/doc/piecework/licenses
  check_help /usr/local
  check_run "Job as root" piecework
  check_run "Job without root" as_alice piecework
}

test_wheel() {
  apt_get install --no-install-recommends python3-venv python3-pytest-xdist
  python3 -m venv --system-site-packages venv
  venv/bin/pip install --quiet --no-index piecework-*.whl
  check_contents venv/bin/piecework venv/lib/*/site-packages/piecework-*/licenses/target/licenses
  check_run "Job as root" venv/bin/piecework
  check_run "Job without root" as_alice /srv/venv/bin/piecework
  touch pytest.ini
  local pytest=(/srv/venv/bin/python -m pytest -q -p no:cacheprovider /srv/test_wheel.py)
  "${pytest[@]}"
  as_alice "${pytest[@]}" --numprocesses 2
}

check_upgrade() {
  local old_pid
  dpkg-deb --raw-extract piecework_*.deb next
  sed -i 's/^Version: .*/&+next/' next/DEBIAN/control
  quietly dpkg-deb -Znone --build next next.deb
  mkdir signals
  quietly piecework submit --name running --image busybox --mount /srv/signals:/signals -- sh -c \
    'echo once >> /signals/started; until [ -e /signals/upgraded ]; do sleep 0.2; done'
  retry test -e signals/started
  old_pid=$(show_server MainPID)
  apt_get install ./next.deb
  [ "$(show_server MainPID)" != "$old_pid" ]
  grep -q '^node-name' /etc/piecework/server.toml
  retry piecework logs job/first
  touch signals/upgraded
  quietly piecework wait job/running --timeout 2m
  expect "a container runs through an upgrade" once "$(cat signals/started)"
  expect "an upgrade starts no other service" inactive \
    "$(systemctl show --value --property ActiveState piecework-agent)"
}

check_removal() {
  apt_get remove piecework
  expect "removal stops the server" 0 "$(show_server MainPID)"
  cp /etc/piecework/server.toml .
  apt_get purge piecework
  expect "purging removes the configuration" "" "$(find /etc /usr -name '*piecework*')"
  apt_get install ./piecework_*.deb
  cp server.toml /etc/piecework/
  start_server configured
  retry piecework logs job/first
  expect "data survives upgrade, removal and purge" hello "$(piecework logs job/first)"
}

check_agent_service() {
  echo 'no-agent = true' > /etc/piecework/server.toml
  systemctl restart piecework-server
  retry piecework delete node configured
  piecework token create > /etc/piecework/token 2> /dev/null
  cat >> /etc/piecework/agent.toml <<'TOML'
server = "https://127.0.0.1:6443"
token-file = "/etc/piecework/token"
data-dir = "/var/lib/worker"
node-name = "worker"
TOML
  quietly piecework image import --data-dir /var/lib/worker busybox
  systemctl --quiet enable --now piecework-agent
  retry node_is_ready worker
  check_submit on-agent piecework
}

check_user_service() {
  loginctl enable-linger alice
  retry as_alice systemctl --user enable --now piecework-user
  retry as_alice piecework get node debian
  quietly as_alice piecework image import /srv/busybox
  check_submit on-user-service as_alice piecework
}

test_deb() {
  apt_get install ./piecework_*.deb libpam-systemd
  check_contents /usr/bin/piecework /usr/share/doc/piecework/licenses
  check_help /usr
  expect "installation starts nothing" inactive "$(show_server ActiveState)"
  check_run "Job without a server" piecework
  echo 'node-name = "configured"' >> /etc/piecework/server.toml
  start_server configured
  check_submit first piecework
  check_upgrade
  check_removal
  check_agent_service
  systemctl stop piecework-agent piecework-server
  check_user_service
}

# Runs deploy/kubernetes on a piecework server, whose own controller ignores the Job.
test_image() {
  local image deploy=/usr/local/share/piecework/deploy
  apt_get install --no-install-recommends containerd nftables
  retry ctr version
  quietly ctr images import piecework-*.oci.tar
  image=$(ctr images list --quiet)
  mkdir image
  quietly ctr images mount "$image" /srv/image
  check_contents image/usr/local/bin/piecework image/usr/share/doc/piecework/licenses
  grep -q 'BEGIN CERTIFICATE' image/etc/ssl/certs/ca-certificates.crt

  unpack_tarball
  cp "$deploy/systemd/piecework-server.service" /etc/systemd/system/
  start_server debian
  quietly piecework image import busybox
  quietly piecework image import piecework-*.oci.tar
  expect "the binary starts in the image" "$(piecework --version)" \
    "$(chroot --userspec 65532:65532 image /usr/local/bin/piecework --version)"
  sed -i "s|image: piecework$|image: $image|" "$deploy/kubernetes/deployment.yaml"
  for manifest in "$deploy"/kubernetes/{rbac,kubeconfig,deployment}.yaml managed-job.yaml; do
    quietly piecework apply -f "$manifest"
  done
  quietly piecework wait job/managed --timeout 2m
  expect "the image's controller runs a Job" hello "$(piecework logs job/managed)"
}

retry systemctl is-active multi-user.target
"test_$1"
