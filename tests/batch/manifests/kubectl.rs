//! Checks that real kubectl reads the manifests of the parser's unit tests as they expect.

use std::{fs, process::Command};

use piecework_fixture::{newest_kubectl, text};
use piecework_harness::host_test;
use serde_json::Value;

macro_rules! cases {
    ($($name:ident: $text:expr => $expected:expr,)*) => {
        const CASES: &[(&str, &str, Result<&str, &str>)] =
            &[$((stringify!($name), $text, $expected)),*];
    };
}

include!("../../../crates/batch/manifests/src/read/tests/cases.rs");

#[host_test]
fn kubectl_reads_the_same_values_and_refuses_the_same_text() {
    let file = tempfile::NamedTempFile::new().unwrap();
    for (name, end, expected) in CASES {
        let manifest = format!("apiVersion: example.com/v1\nkind: X\nmetadata: {{name: a}}\n{end}");
        fs::write(&file, manifest).unwrap();
        let output = Command::new(newest_kubectl())
            .args(["label", "--local", "a=b", "-o", "json", "-f"])
            .arg(file.path())
            .env("KUBECONFIG", "/dev/null")
            .output()
            .unwrap();
        assert_eq!(output.status.success(), expected.is_ok(), "{name}: {}", text(&output));
        if let Ok(expected) = expected {
            let object: Value = serde_json::from_slice(&output.stdout).unwrap();
            assert_eq!(object["x"], expected.parse::<Value>().unwrap(), "{name}");
        }
    }
}
