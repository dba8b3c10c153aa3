{{/* A Pod spec up to the body of its script, which can use `redis` and the key prefix $QUEUE. */}}
{{- define "work-queue.client" -}}
restartPolicy: Never
containers:
- name: main
  image: {{ .Values.image }}
  imagePullPolicy: IfNotPresent
  env:
  - {name: QUEUE, value: revision-{{ .Release.Revision }}}
  command:
  - sh
  - -ec
  - |
    redis() { timeout 5 redis-cli -h {{ .Release.Name }}-redis "$@"; }
{{- end }}
