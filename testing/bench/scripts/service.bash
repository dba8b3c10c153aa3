# shellcheck shell=bash
# Runs a Job again and again, with or without a Deployment whose process ignores SIGTERM.

import_busybox
write_job '[echo, hello]' >job.yaml
echo '{apiVersion: apps/v1, kind: Deployment, metadata: {name: service}, spec: {
  selector: {matchLabels: {app: a}}, template: {metadata: {labels: {app: a}}, spec: {
    containers: [{name: main, image: busybox, command: [sleep, "600"]}]}}}}' >service.yaml
piecework run -q job.yaml

repeat() { for _ in $(seq "$SIZE"); do piecework run -q "$@"; done; }
subject() { measure repeat job.yaml service.yaml | grep -c hello | expect "$SIZE"; }
reference() { measure repeat job.yaml | grep -c hello | expect "$SIZE"; }
