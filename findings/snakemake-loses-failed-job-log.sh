#!/usr/bin/env bash
# snakemake-executor-plugin-kubernetes 0.5.1: after a Job fails, the executor requests the log with
# previous=true. Its Pods have restartPolicy Never, so there is no previous container. The user gets
# an API error and an empty log file instead of the Job's output.
#
# Output seen with Kubernetes 1.34.3:
#   error: previous terminated container
#   bytes in the saved log: 0
#
# Requires rsync and Python 3.11 on Debian 12. Set CLUSTER to a Kubernetes kubeconfig.
set -euo pipefail
# shellcheck source=findings/lib/engine.bash
. "$(dirname "$0")/lib/engine.bash"
install_engine snakemake==9.27.2 snakemake-executor-plugin-kubernetes==0.5.1 \
  snakemake-storage-plugin-fs==1.1.3

printf 'rule step:\n    output: "result"\n    shell: "touch {output}"\n' > Snakefile
# The Job fails in the precommand, so its image does not need Snakemake.
with_cluster snakemake --executor kubernetes --jobs 1 --container-image busybox:1.35 \
  --default-storage-provider fs --default-storage-prefix "$work/storage" \
  --precommand 'echo input is missing && exit 3' &> output || true
error=$(grep -m1 -o 'previous terminated container' output) || { cat output; exit 1; }
bytes=$(cat .snakemake/auxiliary/kubernetes-logs/*.log | wc -c)
echo "error: $error"
echo "bytes in the saved log: $bytes"
[ "$bytes" = 0 ]
