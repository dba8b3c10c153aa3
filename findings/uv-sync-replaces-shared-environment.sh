#!/usr/bin/env bash
# uv 0.14.0: concurrent `uv sync` commands in one project directory create its environment once.
# In copies of that directory that share a new UV_PROJECT_ENVIRONMENT, each can delete the
# environment that another has just created, although it matches. Run one after the other, they
# reuse it. The items of a sweep are such copies, so docs/guide/files.md adds flock.
#
# Output seen:
#   removed in 10 rounds with one directory: 0
#   removed in 10 rounds with three copies: 13    (varies, but is not 0)
#
# Requires python3 with venv.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
python3 -m venv tools
tools/bin/pip -q --disable-pip-version-check install uv==0.14.0
tools/bin/pip -q --disable-pip-version-check download --dest wheels idna==3.10
export PATH=$work/tools/bin:$PATH UV_CACHE_DIR=$work/cache UV_NO_INDEX=1 UV_FIND_LINKS=$work/wheels
uv init --quiet --bare a
uv add --quiet --directory a --no-sync idna
cp -r a b
cp -r a c

# count_removals DIRECTORY...
count_removals() {
  for _ in $(seq 10); do
    rm -rf shared
    for directory; do
      UV_PROJECT_ENVIRONMENT=$work/shared uv sync --frozen --directory "$directory" 2>&1 &
    done
    wait
  done | grep -c '^Removed virtual environment' || true
}
same=$(count_removals a a a)
copies=$(count_removals a b c)
echo "removed in 10 rounds with one directory: $same"
echo "removed in 10 rounds with three copies: $copies"
[ "$same" = 0 ] && [ "$copies" -gt 0 ]
