# shellcheck shell=bash
# Leaves a stopped personal server with unfinished work, and digests of its results.
# It uses only options that every release has. scripts/format-sample runs it.
set -euxo pipefail
trap 'piecework server --shutdown || piecework server --stop' EXIT
mkdir ../expected ../image project
cat >../server.toml <<'END'
allow-host-image = true
history-max-age = "876000h"
END

piecework server --start

# An imported image of one file.
echo hello >../image/greeting
tar -C ../image -cf ../image/layer.tar greeting
layer=$(sha256sum <../image/layer.tar | cut -c1-64)
printf '{"architecture":"amd64","os":"linux","rootfs":{"type":"layers","diff_ids":["sha256:%s"]}}' \
  "$layer" >../image/config.json
echo '[{"Config":"config.json","RepoTags":["tiny:1"],"Layers":["layer.tar"]}]' >../image/manifest.json
tar -C ../image -cf ../image.tar manifest.json config.json layer.tar
piecework image import ../image.tar
rm -r ../image ../image.tar

# Each item notes that it has run. Items 2 and 4 fail until their marker exists.
cat >project/item.sh <<'END'
echo "$1" >> "/mnt/runs-$2"
case $1 in 2 | 4) test -e "/mnt/fixed-$1" || { echo "broken $1"; exit 3; } ;; esac
mkdir -p out
seq "$1" > "out/$1.txt"
printf 'item %s\0\377\n' "$1"
# The history keeps so much output in a file of its own.
[ "$1 $2" != "3 local" ] || head -c 70000 /dev/urandom
END
piecework submit --name sweep --resume --host --upload project --collect 'out/*' --array 1-4 -- \
  sh item.sh {} sweep
piecework wait sweep || [ $? = 1 ]
piecework run --name local --resume --host --array 1-4 -- sh project/item.sh {} local \
  >/dev/null || [ $? = 1 ]

cat >claim.yaml <<'END'
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: notes}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
END
write_job() { # write_job NAME SCRIPT SUSPEND
  cat >"$1.yaml" <<END
apiVersion: batch/v1
kind: Job
metadata: {name: $1}
spec:
  suspend: $3
  template:
    spec:
      restartPolicy: Never
      hostNetwork: true
      volumes: [{name: notes, persistentVolumeClaim: {claimName: notes}}]
      containers:
      - name: main
        image: piecework.dev/host
        command: [sh, -c, '$2']
        volumeMounts: [{name: notes, mountPath: /notes}]
        livenessProbe: {initialDelaySeconds: 600, httpGet: {port: 80, protocol: HTTP2}}
END
  # Only the first release accepts a probe's protocol.
  piecework apply -f "$1.yaml" ||
    { sed -i 's/, protocol: HTTP2//' "$1.yaml" && piecework apply -f "$1.yaml"; }
}
piecework apply -f claim.yaml
write_job writer 'echo kept > /notes/note' false
piecework wait writer
write_job reader 'cat /notes/note' true

piecework submit --name nightly --schedule @yearly --host -- echo scheduled
piecework submit --name too-large --host --cpus 9999 -- true
piecework submit --name waiting --after-any too-large --host -- sh -c 'echo once >> /mnt/runs-waiting'

for name in sweep local; do
  piecework results $name >../expected/$name.out || [ $? = 1 ]
  piecework results $name --dir ../expected/$name || [ $? = 1 ]
done
(cd ../expected && find . -type f | sort | xargs sha256sum) >../results.sha256
rm -r ../expected
