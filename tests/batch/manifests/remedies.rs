//! Tests that the command at the end of a report removes all of its blockers.

use std::{collections::BTreeSet, fs, process::Output};

use piecework_harness::{host_test, smoke_test};

use super::{
    blockers::{NEEDS_SECRET, build},
    cases::{Case, assert_blocked, assert_prints},
};

const SETTINGS: &str =
    "---\n{apiVersion: v1, kind: ConfigMap, metadata: {name: settings}, data: {a: b}}\n";

/// Returns the arguments that the report adds after `--check`, with the placeholders filled in.
fn read_suggestion(output: &Output) -> String {
    let stderr = String::from_utf8_lossy(&output.stderr);
    let (_, added) = stderr.lines().last().unwrap().split_once(" --check ").expect(&stderr);
    let added =
        added.replace("<ENVFILE>", "env").replace("<FILE>", "env").replace("<DIR>", "local");
    shlex::split(&added).unwrap().join(" ")
}

fn assert_converges(case: &Case) -> String {
    let added = read_suggestion(&case.invoke("--check"));
    assert_prints(&case.invoke(&format!("--check {added}")), "no blockers found");
    added
}

#[host_test(Root)]
fn mounted_objects_come_from_files_and_directories() {
    let pod = "volumes: [{name: s, secret: {secretName: s}}, {name: c, configMap: {name: c}}]";
    let mounts = "volumeMounts: [{name: s, mountPath: /s}, {name: c, mountPath: /c}]";
    let job = build("Job", "a", ["", pod, mounts]);
    let case = Case::new(&job.replace("echo, ran", "od, -An, -tx1, /s/key.bin, /c/key.bin"));
    fs::write(case.path().join("local/key.bin"), b"\xff\0\n").unwrap();
    assert_blocked(&case.invoke(""), &["--secret s=DIR", "--configmap c=DIR"]);
    assert_prints(&case.run("--secret s=local/key.bin --configmap c=local"), "ff 00 0a ff 00 0a");
}

#[host_test]
fn a_secret_of_an_operator_is_reported_with_its_source_and_keys() {
    let source = "apiVersion: external-secrets.io/v1\nkind: ExternalSecret
metadata: {name: vault}\nspec: {target: {name: db}}\n";
    let env = "env:\n- {name: A, valueFrom: {secretKeyRef: {name: db, key: word}}}
- {name: B, valueFrom: {secretKeyRef: {name: db, key: port, optional: true}}}";
    let case = Case::new(&[source, &build("Job", "a", ["", "", env])].concat());
    let output = case.invoke("--check --adapt");
    assert_blocked(&output, &["externalsecret/vault would create it"]);
    assert_blocked(&output, &[r#"needed keys: "word"; optional keys: "port""#]);
    assert_eq!(assert_converges(&case), "--adapt --secret db=env");
}

#[host_test]
fn a_file_beside_the_manifest_is_suggested_with_what_it_lacks() {
    let env = "env:\n- {name: A, valueFrom: {configMapKeyRef: {name: settings, key: a}}}
- {name: B, valueFrom: {configMapKeyRef: {name: settings, key: more}}}";
    let case = Case::new(&build("Job", "a", ["", "serviceAccountName: robot", env]));
    let account = "---\n{apiVersion: v1, kind: ServiceAccount, metadata: {name: robot}}\n";
    let rest = [SETTINGS, account, &build("Job", "wipe", [""; 3])].concat();
    fs::write(case.path().join("rest.yaml"), rest).unwrap();
    assert_eq!(assert_converges(&case), "rest.yaml --skip job/wipe --configmap settings/more=env");
    let adapted =
        case.invoke("--check --adapt --configmap settings/a=env --configmap settings/more=env");
    assert_prints(&adapted, "\"robot\" not found; add rest.yaml");
}

#[smoke_test]
fn one_command_removes_blockers_of_many_kinds() {
    let pod = "runtimeClassName: sandbox\nnodeSelector: {a: b}
volumes: [{name: h, hostPath: {path: /no/such/path, type: File}}]";
    let container = "volumeMounts: [{name: h, mountPath: /h}]\nzzzzzz: 1";
    let job = build("Job", "a", ["completons: 2\nparallelism: 0", pod, container]);
    let quota = "---\napiVersion: v1\nkind: ResourceQuota\nmetadata: {name: q}
spec: {hard: {pods: '0'}}\n";
    let added = assert_converges(&Case::new(&(job.replace("Never", "Always") + quota)));
    assert!(added.contains("--set job/a:spec.completions=2"), "{added}");
}

#[host_test(Root)]
fn a_file_of_another_owner_is_not_suggested() {
    let pod = "volumes: [{name: c, configMap: {name: settings}}]";
    let case = Case::new(&build("Job", "a", ["", pod, "volumeMounts: [{name: c, mountPath: /c}]"]));
    let sibling = case.path().join("rest.yaml");
    fs::write(&sibling, SETTINGS).unwrap();
    assert_eq!(read_suggestion(&case.invoke("--check")), "rest.yaml");
    std::os::unix::fs::chown(&sibling, Some(65534), None).unwrap();
    assert_eq!(read_suggestion(&case.invoke("--check")), "--configmap settings=local");
}

#[host_test]
fn removed_versions_are_converted_or_skipped() {
    let old = "apiVersion: extensions/v1beta1\nkind: Deployment\nmetadata: {name: web}
spec:
  rollbackTo: {revision: 1}
  template: {metadata: {labels: {a: b}}, spec: {containers: [{name: a, image: busybox}]}}
---
{apiVersion: policy/v1beta1, kind: PodDisruptionBudget, metadata: {name: a}, spec: {selector: {}}}
---\n{apiVersion: rbac.authorization.k8s.io/v1beta1, kind: Role, metadata: {name: a}}
---\n{apiVersion: extensions/v1beta1, kind: Ingress, metadata: {name: a}}\n";
    let output = Case::new(&[old, &build("Job", "a", [""; 3])].concat()).invoke("--check --adapt");
    assert_prints(&output, "to apps/v1, and set the selector");
    assert_prints(&output, "to policy/v1, and dropped selector");
    assert_prints(&output, "to rbac.authorization.k8s.io/v1\n");
    assert_prints(&output, "ingress/a: skipped");
}

const SECRET: &str = "---\napiVersion: v1\nkind: Secret\nmetadata: {name: made}\n";
const PLACEHOLDER: &str = "stringData: {word: <YOUR_PASSWORD>}\n";
const ENCRYPTED: &str =
    "data: {word: 'ENC[AES256_GCM,data:YQ==,type:str]'}\nsops: {version: 3.9.0}\n";

fn build_secret_reader() -> String {
    build("Job", "a", ["", "", NEEDS_SECRET]).replace("echo, ran", "echo, 'got $(word)'")
}

#[host_test(Root)]
fn only_a_file_with_real_values_is_suggested_for_a_secret() {
    let mut suggestions = BTreeSet::new();
    for (file, fields, help) in [
        ("db.yaml", "stringData: {word: x}", "add db.yaml"),
        ("db.yaml", PLACEHOLDER, "placeholders"),
        ("db.yaml", "data: {word: Y2hhbmdlbWU=}", "placeholders"),
        ("db.yaml", "stringData: {word: ''}", "placeholders"),
        ("db.example.yaml", "stringData: {word: abc}", "placeholders"),
        ("db.yaml", ENCRYPTED, "is encrypted"),
    ] {
        let case = Case::new(&build_secret_reader());
        fs::write(case.path().join(file), [SECRET, fields].concat()).unwrap();
        let output = case.invoke("--check");
        assert_blocked(&output, &[help]);
        let added = read_suggestion(&output);
        assert_eq!(added.contains(file), help.starts_with("add"), "{added}");
        if suggestions.insert(added.clone()) {
            assert_prints(&case.run(&added), "got x\n");
        }
    }
}

#[host_test]
fn a_suggested_file_is_added_without_its_placeholders() {
    let env = "envFrom: [{configMapRef: {name: settings}}, {secretRef: {name: made}}]";
    let case = Case::new(&build("Job", "a", ["", "", env]));
    fs::write(case.path().join("rest.yaml"), [SETTINGS, SECRET, PLACEHOLDER].concat()).unwrap();
    assert_eq!(assert_converges(&case), "rest.yaml --skip secret/made --secret made=env");
}

#[host_test(Root)]
fn a_placeholder_in_a_secret_is_a_warning_and_ciphertext_a_blocker() {
    for (fields, problem, code) in [
        (PLACEHOLDER, "the key \"word\" holds a placeholder", 0),
        (ENCRYPTED, "it is encrypted", 2),
        ("stringData: {word: 'ENC[AES256_GCM,data:YQ==]'}", "it is encrypted", 2),
    ] {
        let case = Case::new(&[&build_secret_reader(), SECRET, fields].concat());
        let output = case.invoke("--check --adapt");
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(problem), "{output:?}");
        let output = case.invoke("--check --strict");
        assert_blocked(&output, &[problem]);
        assert_prints(&case.run(&read_suggestion(&output)), "got x\n");
    }
}

#[host_test]
fn the_suggestion_for_an_unusable_service_address_works() {
    for (fields, expected) in [
        ("clusterIP: 198.51.100.7", "--adapt"),
        ("clusterIPs: [198.51.100.7]", "--adapt"),
        ("clusterIP: 198.51.100.7, clusterIPs: [198.51.100.7]", "--adapt"),
        ("clusterIP: 'fd00::7', ipFamilies: [IPv6]", "--adapt"),
        ("clusterIP: none", "--set service/db:spec.clusterIP=<VALUE>"),
    ] {
        let service = format!(
            "apiVersion: v1\nkind: Service\nmetadata: {{name: db}}
spec: {{ports: [{{port: 80}}], {fields}}}\n"
        );
        let case = Case::new(&(service + &build("Job", "a", [""; 3])));
        let added = read_suggestion(&case.invoke("--check"));
        assert_eq!(added, expected, "{fields}");
        let flags = format!("--check {}", added.replace("<VALUE>", "None"));
        assert_prints(&case.invoke(&flags), "no blockers found");
    }
}

#[host_test]
fn a_field_that_the_server_derives_is_not_suggested() {
    let job = build("Job", "a", [""; 3]).replace("{app: a}", "{app: a b}");
    let output = Case::new(&job).invoke("--check");
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    assert!(!String::from_utf8_lossy(&output.stderr).contains("--set"), "{output:?}");
}
