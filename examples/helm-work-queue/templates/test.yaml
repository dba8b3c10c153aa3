apiVersion: v1
kind: Pod
metadata:
  name: {{ .Release.Name }}-test
  annotations:
    helm.sh/hook: test
spec:
  {{- include "work-queue.client" . | nindent 2 }}
      echo Processed: $(redis LRANGE "$QUEUE:done" 0 -1 | sort)
      [ "$(redis LLEN "$QUEUE:done")" = {{ len .Values.items }} ]
