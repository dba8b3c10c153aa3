#!/usr/bin/env bash
# hydra-core 1.3.8: the plugin scanner executes a module before it adds it to sys.modules. A plugin
# with a dataclass and `from __future__ import annotations`, which Python imports without a
# problem, then makes every Hydra application fail. python/hydra_plugins avoids that import.
#
# Output seen with Python 3.11:
#   plain import: ok
#   AttributeError: 'NoneType' object has no attribute '__dict__'
#
# Requires python3 with venv.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
python3 -m venv env
env/bin/pip -q --disable-pip-version-check install --no-compile hydra-core==1.3.8

mkdir hydra_plugins
cat > hydra_plugins/example.py <<'PYTHON'
from __future__ import annotations
from dataclasses import dataclass

@dataclass
class ExampleConf:
    size: int = 1
PYTHON
printf 'import hydra\nhydra.main(version_base=None)(lambda config: None)()\n' > app.py
env/bin/python -c 'import hydra_plugins.example; print("plain import: ok")'
env/bin/python app.py &> output || true
grep -o "AttributeError: 'NoneType' object has no attribute '__dict__'" output
