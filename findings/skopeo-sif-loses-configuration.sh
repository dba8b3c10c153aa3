#!/usr/bin/env bash
# Apptainer 1.4.5, skopeo 1.22.0: an image that is converted to SIF and back silently loses its
# variables and command. Apptainer keeps them in scripts under /.singularity.d, which skopeo does
# not read. piecework says so when it suggests the conversion (docs/guide/images.md).
#
# Output seen:
#   before: [["MODE=fast"],["/tool"]]
#   after: [null,["bash"]]
#
# Requires micromamba, fakeroot and jq.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
micromamba create -q -y -p "$work/env" --override-channels -c conda-forge \
  apptainer=1.4.5 skopeo=1.22.0 >/dev/null
export PATH=$work/env/bin:$PATH HOME=$work APPTAINER_CACHEDIR=$work/cache

touch tool && tar -cf layer.tar tool
jq -n --arg layer "sha256:$(sha256sum layer.tar | cut -d' ' -f1)" '{
  os: "linux", architecture: "amd64", rootfs: {type: "layers", diff_ids: [$layer]},
  config: {Env: ["MODE=fast"], Cmd: ["/tool"]}}' >config.json
echo '[{"Config": "config.json", "RepoTags": ["tool:1"], "Layers": ["layer.tar"]}]' >manifest.json
tar -cf image.tar manifest.json config.json layer.tar
apptainer -s build image.sif docker-archive:image.tar
skopeo --insecure-policy copy -q sif:image.sif oci:converted:1

read_config() { skopeo inspect --config "$1" | jq -c '.config | [.Env, .Cmd]'; }
before=$(read_config docker-archive:image.tar) after=$(read_config oci:converted:1)
printf 'before: %s\nafter: %s\n' "$before" "$after"
[ "$before $after" = '[["MODE=fast"],["/tool"]] [null,["bash"]]' ]
