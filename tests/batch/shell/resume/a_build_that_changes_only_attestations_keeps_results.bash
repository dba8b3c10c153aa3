# This Docker has one image. As in Docker's containerd store, its ID is the digest of an index.
cat >../../bin/docker <<END
#!/bin/sh
case \$1 in
  image) printf '[{"Id": "%s", "RepoTags": ["app:1"]}]' "\$(cat "$PWD/id")" ;;
  save) [ "\$2" = "\$(cat "$PWD/id")" ] && tar -cC "$PWD/store" . ;;
esac
END
chmod +x ../../bin/docker
cp -r ../../layout store
chmod -R u+w store

# put TYPE: stores standard input as a blob, and prints its descriptor.
put() {
  cat >blob
  hex=$(sha256sum blob | cut -d ' ' -f 1)
  cp blob "store/blobs/sha256/$hex"
  printf '{"mediaType": "application/vnd.oci.image.%s.v1+json", "digest": "sha256:%s", "size": %s}' \
    "$1" "$hex" "$(wc -c <blob)"
}
find_blobs() { grep -o 'sha256:[0-9a-f]\{64\}' "$1" | sed 's,sha256:,store/blobs/sha256/,'; }
mapfile -t blobs < <(find_blobs "$(find_blobs store/index.json)")

# build LABEL: the same label gives the same manifest, in an index with new provenance.
build() {
  config=$(sed "1s/{/{\"author\": \"$1\", /" "${blobs[0]}" | put config)
  layers=$(for layer in "${blobs[@]:1}"; do put layer <"$layer" | sed 's/+json/.tar/' && echo; done)
  image=$(echo "{\"schemaVersion\": 2, \"config\": $config, \"layers\": [${layers//$'\n'/,}]}" |
    put manifest)
  provenance=$(date +%N | put manifest |
    sed 's/}$/, "annotations": {"vnd.docker.reference.type": "attestation-manifest"}}/')
  index=$(echo "{\"schemaVersion\": 2, \"manifests\": [$image, $provenance]}" | put index)
  echo "{\"schemaVersion\": 2, \"manifests\": [$index]}" >store/index.json
  grep -o 'sha256:[0-9a-f]*' store/index.json >id
}

for name in engine import; do
  options=(--name "$name" --resume --image app:1)
  [ $name = import ] || options+=(--images-from docker)
  rebuild() {
    build "$1"
    [ $name = engine ] || piecework image import store --name app:1
  }
  resume() { piecework run "${options[@]}" "$@" -- echo {}; }
  rebuild one
  resume --array 1-1
  rebuild one
  resume --array 1-2
  rebuild one
  resume --array 1-2
  rebuild two
  exits 2 resume --array 1-3
  grep 'the image app:1 has changed (2 items)' err
  resume --array 1-3 --stale keep
  rebuild two
  resume --array 1-4
done

# The Pods of a manifest each look their image up.
cat >job.yaml <<'END'
apiVersion: batch/v1
kind: Job
metadata: {name: manifest}
spec:
  completionMode: Indexed
  completions: 2
  template:
    spec:
      restartPolicy: Never
      containers: [{name: main, image: "app:1", command: ["true"]}]
END
piecework run --images-from docker job.yaml
build two
piecework rerun manifest --index 1
build three
exits 2 piecework rerun manifest --index 1
grep 'the image app:1 has changed (1 item)' err
