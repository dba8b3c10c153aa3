# shellcheck shell=bash
# Imports an archive in the format of `docker save` into an empty store, and runs `echo` in it.

"$REPOSITORY/scripts/images/large-image" layout "$SIZE"
skopeo copy --quiet oci:layout docker-archive:large.tar:localhost/large:1

import_and_run() {
  piecework image import large.tar >&2
  piecework run -q --image localhost/large:1 -- echo hello
}
subject() { measure import_and_run | expect hello; }

load_and_run() {
  podman load --quiet --input large.tar >&2
  podman_run localhost/large:1 echo hello
}
reference() {
  set_up_podman
  measure load_and_run | expect hello
}
