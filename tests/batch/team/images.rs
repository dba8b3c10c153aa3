//! Members' imported images, which reach the node only through the server.

use std::{collections::BTreeSet, process::Command};

use piecework_fixture::{busybox_layout, usage::poll_output};
use piecework_harness::host_test;

use super::{Team, run_checked};

/// Defines `import VERSION`, which imports busybox with that `$VERSION` as `sim:1`.
const IMPORT: &str = r#"import() {
    mkdir -p saved
    gzip -dcf "$(ls -S ../../layout/blobs/sha256/* | head -1)" > saved/layer
    printf '{"config": {"Env": ["PATH=/bin", "VERSION=%s"]}, "rootfs": {"diff_ids": ["%s"]}}' \
        "$1" "sha256:$(sha256sum saved/layer | cut -c -64)" > saved/config
    echo '[{"Config": "config", "RepoTags": ["sim:1"], "Layers": ["layer"]}]' > saved/manifest.json
    piecework image import saved >&2
}"#;
const PRINT_VERSION: &str = "-- sh -c 'echo version-$VERSION'";

fn start_team() -> Team {
    let team = Team::start(&[]);
    let mut copy = Command::new("cp");
    copy.args(["-r", "--no-preserve=mode"]).arg(busybox_layout()).arg(team.path().join("layout"));
    run_checked(&mut copy);
    team
}

#[host_test(Root)]
fn members_items_have_different_pids() {
    let team = start_team();
    let run = "piecework run --attach --image busybox --array 1-2 --batch off --shell -- 'echo $$'";
    let output = team.alice.ok(run) + &team.bob.ok(run);
    assert_eq!(output.lines().collect::<BTreeSet<_>>().len(), 4, "{output}");
}

#[host_test(Root)]
fn members_can_neither_replace_nor_use_each_others_images() {
    let team = start_team();
    team.alice.ok(&format!("{IMPORT}; import alice"));
    assert_eq!(team.bob.ok("piecework image ls -q"), "docker.io/library/busybox:latest\n");
    for arguments in ["rm sim:1", "rm busybox", "import ../../layout -n kube-public"] {
        team.bob.fails(&format!("piecework image {arguments}"));
    }
    team.bob.ok(&format!("{IMPORT}; import bob"));
    let run = format!("piecework run --attach --name own --image sim:1 {PRINT_VERSION}");
    assert_eq!(team.alice.ok(&run), "version-alice\n");
    assert_eq!(team.bob.ok(&run), "version-bob\n");

    let history = team.alice.ok("piecework history own -o json");
    let exact = history.split('"').find(|text| text.starts_with("piecework.dev/imported/"));
    team.bob.ok(&format!("piecework submit --name theft --image {} -- true", exact.unwrap()));
    poll_output(&mut team.bob.command("piecework why theft"), |text| {
        text.contains("not available on node") && text.contains("belongs to another namespace")
    });

    let create = format!(
        "piecework kubeconfig; kubectl create -f - <<'END'
apiVersion: batch/v1\nkind: Job\nmetadata: {{name: mount}}\nspec:
  activeDeadlineSeconds: 60
  template:
    spec:
      restartPolicy: Never
      volumes: [{{name: v, image: {{reference: '{}'}}}}]
      containers:
      - name: main
        image: busybox
        command: [test, -O, /v/bin/busybox]
        volumeMounts: [{{name: v, mountPath: /v}}]\nEND",
        exact.unwrap()
    );
    team.alice.ok(&format!("{create}\npiecework wait mount"));
    team.bob.ok(&create);
    poll_output(&mut team.bob.command("piecework why mount"), |text| {
        text.contains("belongs to another namespace")
    });
}

#[host_test(Root)]
fn a_job_and_its_reruns_keep_their_image_when_the_tag_moves() {
    let team = start_team();
    let versions = team.alice.ok(&format!(
        "{IMPORT}; import 1
        piecework submit --name gate --image busybox -- sleep 600 >&2
        piecework submit --name a --after-any gate --image sim:1 --array 0-1 {PRINT_VERSION} >&2
        import 2
        piecework cancel gate >&2
        show() {{ piecework wait job/$1 >&2; piecework logs job/$1 --all | grep -o 'version-.'; }}
        show a
        piecework rerun a --image sim:1 >&2; show a-rerun-1
        piecework image rm sim:1 >&2
        piecework rerun a 2>&1 | grep 'same version of sim:1' >&2; show a-rerun-2"
    ));
    assert_eq!(versions.replace("version-", ""), "1\n1\n2\n2\n2\n2\n");
}
