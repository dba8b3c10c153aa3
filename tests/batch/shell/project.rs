//! Whatever points into an uploaded directory leads to the snapshot.

use piecework_harness::host_test;

use super::{Account, Shell};

#[host_test(Root)]
fn arguments_values_and_variables_lead_to_the_snapshot() {
    Shell::with_busybox(Account::Rootless).check(
        r#"
        mkdir "it's mine"; ln -s "it's mine" alias; cd alias
        real=$(pwd -P); echo ignored > .gitignore
        for mode in '--host --batch 2' '--image busybox'; do
            echo 'echo old $(cat "${1#*=}" "$2" "$FILE")' > show; chmod +x show
            echo old | tee data ignored
            exits 0 piecework run --name a $mode --upload . --env FILE=$PWD/data \
                --each "file=$real/ignored" -- $PWD/show --in="$real/data" {}
            sed -i s/old/new/ show data ignored
            exits 0 piecework rerun a
            grep -x 'old old old old' out
        done
        exits 0 piecework run --host --upload . --collect copy --each "file=$real/data" --shell -- \
            "cp {} $PWD/copy; rm {}"
        cmp data copy
        FILE=$PWD/ignored exits 2 piecework run --host --upload . -- true
        grep -F '$FILE leads to' err
        "#,
    );
}

#[host_test(Root, Program("/usr/bin/python3"))]
fn python_imports_the_snapshot_with_the_environment_in_the_project() {
    for account in [Account::Root, Account::Rootless] {
        Shell::new(account).check(
            r#"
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
            "#,
        );
    }
}

#[host_test(Root, Program("git"))]
fn output_directories_and_the_repository_exist_as_in_the_project() {
    Shell::new(Account::Root).check(
        r#"
        git init -q; git -c user.name=a -c user.email=a@b commit --allow-empty -m first
        echo results > .gitignore
        run() { piecework run --host --upload . --collect 'results/*' --shell -- "$1"; }
        run 'mkdir results && git rev-parse HEAD > results/commit'
        git rev-parse HEAD | cmp - results/commit
        run 'touch results/second; set -- .gi?/*; [ $# = 1 ]'
        [ -e results/second ]
        "#,
    );
}
