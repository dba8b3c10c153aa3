#!/usr/bin/env bash
# crane 0.21.6, skopeo 1.22.0: pulling a tag into an existing OCI layout appends an index entry
# instead of replacing the one with that name. skopeo resolves a name to the first entry, so after
# the tag has moved it reads the old image. piecework imports the last entry
# (docs/guide/images.md).
#
# Output seen:
#   entries with the name: 2
#   skopeo reads: old
#
# Requires micromamba, curl and python3.
set -euo pipefail
work=$(mktemp -d) registry=
trap '[ -z "$registry" ] || kill "$registry"; rm -rf "$work"' EXIT
cd "$work"
micromamba create -q -y -p "$work/env" --override-channels -c conda-forge crane=0.21.6 skopeo=1.22.0 >/dev/null
address=127.0.0.1:$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
env/bin/crane registry serve --address "$address" 2>registry.log &
registry=$!
curl -sf --retry 30 --retry-delay 1 --retry-connrefused "http://$address/v2/" >/dev/null

image=$address/tool:1
declare -A versions
for version in old new; do
  echo $version > version && tar -cf layer.tar version
  env/bin/crane append --oci-empty-base -f layer.tar -t "$image" >/dev/null 2>&1
  versions[$(env/bin/crane digest "$image")]=$version
  env/bin/crane pull --format=oci --annotate-ref "$image" layout
done

entries=$(grep -oF "\"$image\"" layout/index.json | wc -l)
digest=sha256:$(env/bin/skopeo inspect --raw "oci:layout:$image" | sha256sum | cut -d' ' -f1)
echo "entries with the name: $entries"
echo "skopeo reads: ${versions[$digest]}"
[ "$entries" = 2 ] && [ "${versions[$digest]}" = old ]
