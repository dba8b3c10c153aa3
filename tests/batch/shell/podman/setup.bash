# Gives an ordinary account its own rootless Podman, which has the image `busybox`. When the script
# ends, so do Podman's pause process and the personal server, so a script must not trap EXIT itself.

# Podman limits the length of this path.
XDG_RUNTIME_DIR=$(mktemp -d /tmp/podman.XXXXXX)
export XDG_RUNTIME_DIR
stop_podman() {
  piecework server --stop || true
  find "$XDG_RUNTIME_DIR" -name pause.pid -exec sh -c 'kill -KILL "$(cat "$0")"' {} \;
  rm -rf "$XDG_RUNTIME_DIR"
}
trap stop_podman EXIT

# These settings need neither FUSE nor systemd.
mkdir -p ~/.config/containers
printf '[storage]\ndriver = "vfs"\n' >~/.config/containers/storage.conf
printf '[engine]\ncgroup_manager = "cgroupfs"\nevents_logger = "none"\n' \
  >~/.config/containers/containers.conf
# Podman names the image after the path, which therefore must not have capital letters.
podman tag "$(cd ~/.. && podman pull --quiet oci:layout)" docker.io/library/busybox
