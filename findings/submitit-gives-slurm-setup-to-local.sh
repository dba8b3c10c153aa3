#!/usr/bin/env bash
# submitit 1.5.4: AutoExecutor still accepts Slurm's parameters without their prefix, but assigns
# each to the last executor that declares the name, whichever cluster is in use. On Slurm, `setup`
# becomes `local_setup` and its commands are dropped. A plugin that declared `array_parallelism`
# would take that one in the same way, so ours calls it `parallelism`.
#
# Output seen:
#   Setting 'array_parallelism' is deprecated. Use 'slurm_array_parallelism' instead.
#   Setting 'setup' is deprecated. Use 'local_setup' instead.
#   parameters for Slurm: {'array_parallelism': 2}
#
# Requires python3 with venv.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
python3 -m venv env
env/bin/pip -q --disable-pip-version-check install --no-compile submitit==1.5.4

# submitit only checks that srun exists. Nothing is submitted.
ln -s /bin/false env/bin/srun
PATH=$work/env/bin:$PATH python - <<'PYTHON'
import warnings

import submitit

warnings.showwarning = lambda message, *_: print(message)
executor = submitit.AutoExecutor("logs", cluster="slurm")
executor.update_parameters(array_parallelism=2, setup=["module load cuda"])
print("parameters for Slurm:", executor.parameters)
assert "setup" not in executor.parameters
PYTHON
