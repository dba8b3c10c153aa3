//! Files, groups and defaults of commands in an image.

use piecework_harness::{host_test, smoke_test};

use super::{Account, Shell, TEAM_GROUP};

#[host_test(Root)]
fn writes_beside_the_directory_fail_or_are_rescued(account: Account) {
    Shell::with_busybox(account)
        .check(include_str!("image/writes_beside_the_directory_fail_or_are_rescued.bash"));
}

#[host_test(Root)]
fn files_moved_into_the_image_are_rescued(account: Account) {
    let batch = if account == Account::Root { "--batch 2" } else { "" };
    Shell::with_busybox(account).check(&format!(
        r#"
        run="piecework run --image busybox --here --array 1 {batch}"
        mkdir -p tree/deep; echo 1 > a; echo 22 > tree/deep/b; echo 333 > c; ln -s /etc link
        exits 0 $run -- sh -c 'cp -p a /etc; tar c tree | tar x -C /etc; mv c /etc; mv /etc/c d'
        echo 4444 > e; echo 5555 > f; touch -r e f; mkdir done ../shm
        exits 0 $run -- sh -c 'cp -p e /etc/input; mv e done; rm f'
        exits 0 $run --mount ../shm:/dev/shm -- mv done/e /dev/shm; grep 4444 ../shm/e
        [ ! -e rescued-* ]
        echo 'mv a /etc/renamed; mv tree link/; mv d /dev/shm' > script
        exits 1 $run -- sh script
        grep "a copy is in $PWD/rescued-" err
        [ "$(cd rescued-*; cat etc/renamed etc/tree/deep/b dev/shm/d | xargs)" = '1 22 333' ]
        # In a large directory, the arguments tell which files to watch.
        mkdir -p large/data; touch $(seq 2100); echo last > large/data/1.csv
        exits 1 $run -- mv large/data/{{}}.csv /etc
        grep last rescued-*/etc/1.csv
        "#
    ));
}

#[smoke_test(Root)]
fn runs_share_one_copy_of_the_executable(account: Account) {
    Shell::with_busybox(account).check(
        r#"
        for _ in 1 2; do
            piecework run --image busybox -- stat -c %i /dev/piecework/bin/piecework >> inodes
        done
        stat -c %i ~/data/runner-cache/* ~/data/runner-cache/* | cmp - inodes
        "#,
    );
}

#[smoke_test(Root)]
fn items_do_not_share_files_that_are_named_after_a_pid(account: Account) {
    Shell::with_busybox(account).check(
        r#"
        piecework run --image busybox --here -j2 --array 1-2 --shell -- '
            echo {} > tmp.$$; touch ready.{}
            until [ -e ready.1 ] && [ -e ready.2 ]; do sleep 0.05; done
            cp tmp.$$ out.{}'
        cat out.1 out.2 | xargs | equals '1 2'
        "#,
    );
}

#[host_test(Root)]
fn an_item_can_tell_whether_another_items_pid_is_alive(account: Account) {
    Shell::with_busybox(account)
        .check(include_str!("image/an_item_can_tell_whether_another_items_pid_is_alive.bash"));
}

#[host_test(Root)]
fn pids_differ_between_runs_batches_retries_and_gangs(account: Account) {
    Shell::with_busybox(account)
        .check(include_str!("image/pids_differ_between_runs_batches_retries_and_gangs.bash"));
}

#[host_test(Root)]
fn supplementary_groups_apply() {
    let shell = Shell::with_busybox(Account::Rootless);
    shell.check_as(Account::Root, &format!("install -d -m 2770 -g {TEAM_GROUP} team"));
    shell.check("cd team; piecework run --image busybox --here -- touch own; [ -O own ]");
    shell.check_as(Account::Root, "rm -r ../data; piecework image import ../../layout");
    let mut server = shell.start_server(Account::Root, &[]);
    shell.check_as(Account::Root, "install -m 644 ../data/kubeconfig ../config");
    shell.check(
        r#"
        cd team; umask 007
        piecework run --attach --kubeconfig ~/config --image busybox --here -- touch served
        [ $(stat -c %u:%a served) = $UID:660 ]
        "#,
    );
    server.stop();
}

#[host_test(Root)]
fn missing_mount_source_is_never_created() {
    let shell = Shell::with_busybox(Account::Root);
    shell.check("exits 2 piecework run --image busybox --mount $PWD/absent:/out -- true");
    let mut server = shell.start_server(Account::Root, &[]);
    shell.check(
        r#"
        for batch in '' '--batch 2'; do
            exits 1 piecework run --attach --image busybox --array 1-2 $batch \
                --mount $PWD/absent:/out -- touch /out/{}
            grep "has no $PWD/absent" err
        done
        [ ! -e absent ]
        "#,
    );
    server.stop();
}

#[host_test(Root)]
fn shared_memory_follows_the_memory_limit(account: Account) {
    Shell::with_busybox(account).check(
        r#"
        piecework run --image busybox --memory 1Gi -- dd if=/dev/zero of=/dev/shm/a bs=1M count=100
        "#,
    );
}

#[host_test(Root)]
fn items_may_use_transparent_huge_pages() {
    Shell::with_busybox(Account::Root).check(
        r#"
        [ -d /sys/kernel/mm/transparent_hugepage ] && expected=1 || expected=0
        for place in '--image busybox' --host; do
            piecework run $place --array 1-2 --batch 2 -- \
                grep -x "THP_enabled:.$expected" /proc/self/status
        done
        "#,
    );
}

#[host_test(Root)]
fn missing_program_stops_the_sweep() {
    Shell::with_busybox(Account::Root).check(
        r#"
        for items in '' '--array 1-5000' '--array 1-5000 --batch 5'; do
            exits 2 piecework run --image busybox $items -- no-such-program
            grep 'no-such-program.*not found' err
        done
        printf 'absent\ntrue\n' | exits 1 piecework run --image busybox --each-line - -j1 -- {}
        "#,
    );
}

#[host_test(Root)]
fn exported_manifest_computes_the_same_items() {
    Shell::with_busybox(Account::Root).check(
        r#"
        for batch in '' '--batch 2'; do
            exits 0 piecework run --dry-run --image busybox --array 10-12 $batch -- echo {}
            if [ "$batch" ]; then grep 'fails on Kubernetes' err; else [ ! -s err ]; fi
            piecework run - < out | sort | xargs | equals '10 11 12'
        done
        exits 0 piecework run --dry-run --image busybox --array 0-2 -- echo {}
        [ ! -s err ]
        "#,
    );
}

#[host_test(Root)]
fn files_that_are_moved_to_a_temporary_directory_are_rescued() {
    Shell::with_busybox(Account::Root).check(
        r#"
        cd $(mktemp -d -p /tmp); trap "rm -r $PWD" EXIT; mkdir sub
        run='piecework run --image busybox --here'
        for name in .a b c d sub/e; do echo data > $name; done
        exits 1 $run -- mv .a ..
        exits 1 $run -- sh -c 'mkdir ../done; mv b ../done'
        $run -- sh -c 'cat c > ../c; rm c'
        exits 1 $run --timeout 2s --grace-period 2 -- sh -c 'trap "" TERM; mv d ..; sleep 999'
        (cd sub; exits 1 $run -- mv e ../..)
        [ $(find . -path '*/rescued-*' -type f -exec cat {} + | grep -c data) = 5 ]
        "#,
    );
}

#[host_test(Root)]
fn the_first_node_pins_an_image_that_the_server_does_not_have() {
    let shell = Shell::with_busybox(Account::Root);
    piecework_images::write_empty_layout(&shell.path("empty")).unwrap();
    shell.check(
        r#"
        timeout 60 piecework run --name pinned --image busybox --here --array 1-3 -j 1 -- \
            sh -c 'touch started; until [ -e replaced ]; do sleep 0.05; done' &
        eventually test -e started
        piecework image import ../../empty --name busybox
        touch replaced
        wait $!
        piecework history pinned -o json | grep '"image": *"docker.io/library/busybox@sha256:'
        "#,
    );
}

#[host_test(Root)]
fn a_recreated_namespace_cannot_use_the_cached_import_of_its_predecessor() {
    let shell = Shell::with_busybox(Account::Root);
    let mut server = shell.start_server(Account::Root, &[]);
    shell.check(
        r#"
        echo '{"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "lab"}}' > lab.json
        piecework apply -f lab.json
        piecework image import ../../layout --name secret -n lab
        timeout 60 piecework run --attach -n lab --name own --image secret -- true
        exact=$(piecework image ls -q --local | grep imported/lab)
        timeout 60 piecework delete namespace lab
        piecework apply -f lab.json
        piecework submit -n lab --name heir --image $exact -- true
        eventually 'piecework why -n lab heir | grep "content is missing"'
        "#,
    );
    server.stop();
}

#[host_test(Root)]
fn removing_an_image_keeps_only_a_pinned_version() {
    let shell = Shell::with_busybox(Account::Root);
    piecework_images::write_empty_layout(&shell.path("empty")).unwrap();
    shell.check(
        r#"
        piecework image import ../../empty --name unused
        timeout 60 piecework run --name pinned --image busybox -- true
        exits 0 piecework image rm busybox unused
        kept=$(piecework image ls -q)
        grep "image rm $kept" err
        timeout 60 piecework rerun pinned
        piecework image rm "$kept"
        piecework image ls -q | equals ''
        "#,
    );
}

#[host_test(Root, Program("podman"))]
fn images_from_podman_run_with_their_entrypoint() {
    Shell::with_busybox(Account::Root).check(
        r#"
        state=$(mktemp -d /tmp/podman.XXXXXX)
        podman="podman --root $state/root --runroot $state/run --tmpdir $state/tmp
            --storage-driver vfs --events-backend none --cgroup-manager cgroupfs"
        tar -chC /bin busybox | $podman import -c 'ENTRYPOINT ["/busybox", "echo"]' - localhost/app:1
        $podman save app:1 | piecework image import -
        $podman save --format docker-dir -o tool app:1
        rm -r "$state"
        piecework image import tool
        exits 0 piecework run --image tool --keep-entrypoint --each word=b -- '-a {word}'
        grep -x -e '-a b' out
        piecework run --image app:1 --keep-entrypoint -- short | equals short
        "#,
    );
}

#[host_test(Root)]
fn a_short_name_runs_the_newest_import_of_either_spelling() {
    let shell = Shell::with_busybox(Account::Root);
    piecework_images::write_empty_layout(&shell.path("empty")).unwrap();
    shell.check(
        r#"
        trap 'piecework server --stop' EXIT
        import() { piecework image import "../../$1" --name "$2"; }
        for options in '' --attach; do
            import empty app:1
            import layout localhost/app:1
            piecework run $options --image app:1 -- true
            import empty localhost/app:1
            import layout app:1
            piecework run $options --image app:1 -- true
            piecework image rm app:1
            piecework image ls -q > names
            exits 1 grep app:1 names
        done
        "#,
    );
}

#[host_test(Root)]
fn umask_applies_to_mounted_and_collected_files() {
    Shell::with_busybox(Account::Root).check(
        r#"
        (umask 077; piecework run --image busybox --mount .:/o -- touch /o/private)
        (umask 002; piecework run --image busybox --collect 'd/*' --shell -- 'mkdir d; touch d/f')
        stat -c %a private d d/f | xargs | equals '600 775 664'
        "#,
    );
}
