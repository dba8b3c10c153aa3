#!/usr/bin/env bash
# Snakemake 9.27.2 with cluster-generic 1.0.9: the executor empties its list of active jobs while it
# checks their status. An interrupt at that moment cancels none of them, and they keep running. The
# sidecar in examples/snakemake-profile cancels them instead.
#
# Output seen:
#   SIGINT after a check: cancelled 17
#   SIGINT during a check: cancelled nothing
#
# Requires python3 with venv.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
python3 -m venv env
env/bin/pip -q --disable-pip-version-check install --no-compile snakemake==9.27.2 \
  snakemake-executor-plugin-cluster-generic==1.0.9

printf 'rule step:\n    output: "result"\n    shell: "touch {output}"\n' > Snakefile
printf '#!/bin/sh\necho "$@" > cancelled\n' > cancel
chmod +x cancel

# interrupt MOMENT STATUS-COMMAND: that command sends the signal.
interrupt() {
  rm -rf .snakemake
  echo nothing > cancelled
  env --default-signal env/bin/snakemake --executor cluster-generic --jobs 1 \
    --cluster-generic-submit-cmd 'echo 17; :' --cluster-generic-cancel-cmd ./cancel \
    --cluster-generic-status-cmd "$2; echo running; :" &> output || true
  echo "SIGINT $1 a check: cancelled $(cat cancelled)"
}
interrupt after '{ (sleep 3; kill -INT $PPID) > /dev/null & }'
interrupt during 'kill -INT $PPID; sleep 3'
[ "$(cat cancelled)" = nothing ]
