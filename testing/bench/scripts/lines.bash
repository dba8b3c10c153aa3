# shellcheck shell=bash
# One container prints many short lines into a pipe.

import_busybox

subject() {
  write_job "[seq, '$SIZE']" >job.yaml
  warm_up
  measure piecework run -q job.yaml | wc -l | expect "$SIZE"
}

reference() {
  set_up_podman
  image=$(podman pull --quiet oci:busybox)
  podman_run "$image" true
  measure podman_run "$image" seq "$SIZE" | wc -l | expect "$SIZE"
}
