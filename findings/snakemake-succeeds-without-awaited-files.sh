#!/usr/bin/env bash
# Snakemake 9.27.2: if a file of --wait-for-files does not appear, Snakemake logs an error, runs
# nothing and exits with 0. Every cluster job script uses that option, so a scheduler records such a
# job as successful.
#
# Output seen:
#   Missing files after 1 seconds
#   exit code 0 without a result
#
# Requires python3 with venv.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
python3 -m venv env
env/bin/pip -q --disable-pip-version-check install --no-compile snakemake==9.27.2

printf 'rule step:\n    output: "result"\n    shell: "touch {output}"\n' > Snakefile
env/bin/snakemake --cores 1 --wait-for-files missing --latency-wait 1 &> output
grep -o 'Missing files after 1 seconds' output
[ ! -e result ]
echo "exit code 0 without a result"
