# Runs each Snakemake job as a piecework Job on this host. See docs/guide/integrations.md.
executor: cluster-generic
# Snakemake finds these programs beside this file.
cluster-generic-submit-cmd: submit
cluster-generic-status-cmd: status
cluster-generic-cancel-cmd: cancel
cluster-generic-sidecar-cmd: sidecar
# Each call of `cancel` has two seconds.
cluster-generic-cancel-nargs: 10
# The most jobs that are queued or running. piecework decides how many of them run.
jobs: 100
# Lowers a rule's threads to this host's CPUs. Otherwise its Job would wait forever.
cores: all
