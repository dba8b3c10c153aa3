apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-fill
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  template:
    spec:
      {{- include "work-queue.client" . | nindent 6 }}
          until redis PING; do sleep 0.2; done
          redis RPUSH "$QUEUE" {{- range .Values.items }} {{ squote . }}{{ end }}
          redis SET "$QUEUE:filled" yes
