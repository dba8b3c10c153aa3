//! The work in a data directory of each release goes on (testing/formats/README.md).

use std::process::Command;

use piecework_fixture::{copy_program, repository, text};
use piecework_harness::{Variant, host_test, smoke_test};

use super::PRELUDE;

/// The commit of a release, which names its sample.
#[derive(Clone, Copy)]
struct Release(&'static str);

impl Release {
    const FIRST: Self = Self("694d2358");
}

impl Variant for Release {
    const ALL: &[(&str, Self)] = &[("of_694d2358", Self::FIRST), ("of_328fa2eb", Self("328fa2eb"))];
}

fn check(release: Release, script: &str) {
    let formats = repository().join("testing/formats");
    let directory = tempfile::tempdir().unwrap();
    let mut extract = Command::new("tar");
    extract.arg("-xf").arg(formats.join(format!("data-{}.tar.gz", release.0)));
    assert!(extract.current_dir(&directory).status().unwrap().success());
    let program = directory.path().join("piecework");
    copy_program(&program);

    // The prelude needs the name `out` for a file.
    let setup = "trap 'piecework server --shutdown' EXIT; mv out earlier\n";
    let script = [PRELUDE, setup, script].concat();
    let mut enter = Command::new(formats.join("enter"));
    enter.arg(directory.path()).arg(program).args(["bash", "-c", &script]);
    let output = enter.output().unwrap();
    assert!(output.status.success(), "{}", text(&output));
}

#[smoke_test(Root, Program("ip"))]
fn continues_the_work(release: Release) {
    check(release, include_str!("upgrades/continues_the_work.bash"));
}

#[host_test(Root, Program("ip"))]
fn a_sweep_without_a_record_of_its_files_is_compared_by_time() {
    let script = r#"
        resume='piecework run --name local --resume --host --array 1-4 -- sh project/item.sh {} local'
        touch ../fixed-2
        exits 1 $resume
        grep '2 of 4 done' err
        sort ../runs-local | xargs | equals '1 2 2 3 4 4'

        echo '# edited' >> project/item.sh
        exits 2 $resume
        grep -x '  project/item.sh has changed (3 items)' err"#;
    check(Release::FIRST, script);
}
