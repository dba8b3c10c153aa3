#!/usr/bin/env bash
# Snakemake 9.27.2: a profile's values that name files in its directory become paths, but stay
# relative if --profile is. With --directory, Snakemake then cannot find the profile's programs.
#
# Output seen:
#   absolute profile: ok
#   relative profile: profile/submit: not found
#
# Requires python3 with venv.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
python3 -m venv env
env/bin/pip -q --disable-pip-version-check install --no-compile snakemake==9.27.2 \
  snakemake-executor-plugin-cluster-generic==1.0.9

mkdir profile
printf 'executor: cluster-generic\ncluster-generic-submit-cmd: submit\njobs: 1\n' \
  > profile/config.yaml
printf '#!/bin/sh\necho 1\nsh "$1" >&2\n' > profile/submit
chmod +x profile/submit
printf 'rule step:\n    output: "result"\n    shell: "touch {output}"\n' > Snakefile
env/bin/snakemake --profile "$work/profile" --directory first &> output || { cat output; exit 1; }
echo "absolute profile: ok"
env/bin/snakemake --profile profile --directory second &> output || true
error=$(grep -m1 -o 'profile/submit: .*not found' output)
echo "relative profile: $error"
