# shellcheck shell=bash
# One container prints many short lines into a pipe.

import_busybox
# The `seq` of busybox would take longer than either tool needs for its lines.
print="yes 1234567 | head -n $SIZE"

subject() {
  write_job "[sh, -c, '$print']" >job.yaml
  warm_up
  measure piecework run -q job.yaml | wc -l | expect "$SIZE"
}

reference() {
  set_up_podman
  image=$(podman pull --quiet oci:busybox)
  podman_run "$image" true
  measure podman_run "$image" sh -c "$print" | wc -l | expect "$SIZE"
}
