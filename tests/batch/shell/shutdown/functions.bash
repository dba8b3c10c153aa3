cat >db.yaml <<'END'
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete, whenScaled: Delete}
  template:
    metadata: {labels: {app: db}}
    spec:
      volumes: [{name: memory, emptyDir: {medium: Memory}}]
      containers:
        - name: main
          image: busybox
          volumeMounts: [{name: data, mountPath: /data}, {name: memory, mountPath: /memory}]
          command:
            - sh
            - -c
            - |
              trap 'echo stop >>/data/events; exit' TERM
              echo start >>/data/events
              sleep 1000 & wait
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
END
trap 'piecework server --shutdown' EXIT

read_events() { cat ../data/volumes/*/events | xargs; }
# Shims, and the holder of a user's namespaces, are processes of this test's copy of the program.
has_ended_everything() {
  eventually "[ -z \"\$(find /proc/[0-9]*/exe -lname '$(type -P piecework)' 2>/dev/null)\" ]"
  exits 1 grep "$PIECEWORK_DATA_DIR" /proc/mounts
  test ! -e ../data/namespaces.json
}
export -f read_events
