# A Job's template is immutable, so each revision has its own Job.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-work-{{ .Release.Revision }}
spec:
  parallelism: {{ .Values.workers }}
  template:
    spec:
      {{- include "work-queue.client" . | nindent 6 }}
          until [ "$(redis GET "$QUEUE:filled")" = yes ]; do sleep 0.2; done
          while true; do
            item=$(redis LPOP "$QUEUE")
            [ -n "$item" ] || break
            echo "Working on $item"
            redis RPUSH "$QUEUE:done" "$item" > /dev/null
          done
