mkdir src flat lib; python3 -m venv --without-pip .venv
site=$(echo .venv/lib/*/site-packages)
echo 'v = "old"' | tee src/listed.py flat/other.py lib/plain.py src/installed.py
echo 'v = "installed"' > $site/installed.py
echo 'import sys; sys.v = "custom"' > lib/sitecustomize.py
# The two forms of an editable install.
printf '%s\n' $PWD/src 'import editable' > $site/project.pth
printf '%s\n' > $site/editable.py 'import sys, importlib.util as u' \
    'sys.meta_path.append(sys.modules[__name__])' 'def find_spec(name, *_):' \
    " if name == 'found': return u.spec_from_file_location(name, '$PWD/flat/other.py')"
echo 'import sys; print(*(__import__(name).v for name in sys.argv[1:]))' > main.py
PYTHONPATH=lib exits 0 piecework run --name a --host --upload . -- \
    .venv/bin/python main.py listed found plain installed sys
sed -i s/old/newer/ flat/*.py lib/*.py; rm src/listed.py
. .venv/bin/activate; export PYTHONPATH=$PWD/lib
exits 0 piecework rerun a
grep -x 'old old old installed custom' out
exits 0 piecework run --host --upload . -- \
    python -c 'import found, os; print(os.path.relpath(found.__file__))'
grep -x flat/other.py out
