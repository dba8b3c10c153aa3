cat >job.yaml <<'END'
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: batch/v1
kind: Job
metadata: {name: database}
spec:
  template:
    spec:
      restartPolicy: Never
      terminationGracePeriodSeconds: 1
      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
      containers:
        - name: main
          image: busybox
          volumeMounts: [{name: data, mountPath: /data}]
          command:
            - sh
            - -ec
            - |
              mkdir -p /data/base/1
              echo row >/data/base/1/table
              head -c 2200000 /dev/urandom >/data/base/1/index
              ln -s /etc /data/base/link
              chown -hR 999:999 /data
              chmod 500 /data/base/1
END
exits 0 piecework run job.yaml
grep -o 'piecework claims[^`]*' err >suggestion
equals row <"$(echo ../data/claims/*/data/base/1/table)"
find ../data/claims ! -user "$(id -u)" | equals ''
bash suggestion | grep -E '^data +2\.[0-9]Mi +/.*/claims/run-.*/data$'

# A kept claim that is given to --volume becomes the user's directory.
reused=$(echo ../data/claims/*/data)
sed '/mkdir -p/,$d' job.yaml >reader.yaml
echo '              cat /data/base/1/table' >>reader.yaml
piecework run -q --volume data="$reused" reader.yaml | equals row

piecework run job.yaml
mkdir own && touch own/file
ln -s "$PWD/own" ../data/claims/run-link
# A killed run leaves its claim under subordinate IDs, and another one is still going.
{ cat job.yaml; echo '              echo written; sleep 1000'; } >endless.yaml
piecework run endless.yaml >live 2>&1 &
live=$!
trap 'kill $live' EXIT
eventually 'grep written live'
piecework run endless.yaml >killed 2>&1 &
eventually 'grep written killed'
kill -KILL $!
exits 137 wait $!

exits 0 piecework claims --purge
grep -c '^data ' out | equals 2
grep 'Keeping .*--volume' err
piecework claims | grep -c '^data ' | equals 1
equals row <"$reused/base/1/table"
test -e own/file
trap - EXIT
kill $live
wait $live || true
piecework claims | grep -c '^data ' | equals 2
cat ../data/claims/*/data/base/1/table | xargs | equals 'row row'
exits 2 piecework claims --data-dir missing
test ! -e missing
rm -r ../data/claims
