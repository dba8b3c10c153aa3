#!/usr/bin/env bash
# hydra-core 1.3.8: with the default launcher, a run that ends with sys.exit(0) ends the whole
# sweep. The other runs never start, nothing says so, and the exit code is 0. Our launcher fails
# that run and continues.
#
# Output seen:
#   exit code 0 after 1 of 3 runs
#
# Requires python3 with venv.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
python3 -m venv env
env/bin/pip -q --disable-pip-version-check install --no-compile hydra-core==1.3.8

cat > app.py <<'PYTHON'
import sys

import hydra

@hydra.main(version_base=None)
def main(config):
    print("ran", config.seed)
    sys.exit(0)

main()
PYTHON
env/bin/python app.py --multirun +seed=1,2,3 > output
runs=$(grep -c '^ran' output)
echo "exit code 0 after $runs of 3 runs"
[ "$runs" = 1 ]
