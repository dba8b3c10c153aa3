//! Tests the selection and order of objects.

use super::*;
use crate::{read::parse_for_test, selection::select};

/// Plans objects given as `KIND NAME ANNOTATIONS`. Each takes two lines of the manifest.
fn describe(objects: &[&str]) -> String {
    let text = String::from_iter(objects.iter().map(|object| {
        let mut words = object.splitn(3, ' ');
        let [kind, name, annotations] = [(); 3].map(|()| words.next().unwrap_or_default());
        let version = match kind {
            "Job" | "CronJob" => "batch/v1",
            "Deployment" => "apps/v1",
            _ => "v1",
        };
        format!(
            "---\n{{apiVersion: {version}, kind: {kind}, spec: {{jobTemplate: {{spec: {{}}}}}}, \
             metadata: {{name: {name}, annotations: {{{annotations}}}}}}}\n"
        )
    }));
    let planned = select(parse_for_test(&text), &Default::default(), false).and_then(|selection| {
        let documents = selection.documents;
        let stages = plan(&documents)?.into_iter().map(|stage| {
            let indexes = stage.objects.iter().chain(&stage.jobs);
            Vec::from_iter(indexes.map(|&index| documents[index].name())).join(" ")
        });
        Ok(Vec::from_iter(stages).join(" | "))
    });
    planned.unwrap_or_else(|failure| failure.to_string())
}

#[test]
fn a_plain_manifest_is_one_stage_in_dependency_order() {
    let objects = ["Job a", "Deployment db", "Secret key", "NetworkPolicy deny", "Namespace ns"];
    assert_eq!(describe(&objects), "ns deny key db a");
}

#[test]
fn helm_hooks_run_by_phase_weight_and_name() {
    let objects = [
        "Pod test helm.sh/hook: test",
        "Job post helm.sh/hook: 'post-upgrade, post-install'",
        "CronJob main",
        "Job c helm.sh/hook: pre-install, helm.sh/hook-weight: '10'",
        "Job b helm.sh/hook: pre-install, helm.sh/hook-weight: '10'",
        "Pod z helm.sh/hook: pre-install, helm.sh/hook-weight: '9'",
        "Secret key helm.sh/hook: pre-install",
        "Job skipped helm.sh/hook: 'pre-delete,pre-upgrade,post-rollback'",
        "Deployment db",
    ];
    assert_eq!(describe(&objects), "key db z | b | c | post | main | test");
}

#[test]
fn a_cron_job_fires_after_everything_is_installed() {
    let objects = [
        "CronJob report argocd.argoproj.io/sync-wave: '1', kapp.k14s.io/change-group: cron",
        "Deployment db argocd.argoproj.io/sync-wave: '2'",
        "ConfigMap late argocd.argoproj.io/sync-wave: '3'",
        "Secret key kapp.k14s.io/change-rule: upsert after upserting cron",
    ];
    assert_eq!(describe(&objects), "key db | late report");
}

#[test]
fn waves_order_jobs_and_services() {
    let objects = [
        "Job post argocd.argoproj.io/hook: PostSync, argocd.argoproj.io/sync-wave: '-9'",
        "Deployment app",
        "Job a argocd.argoproj.io/sync-wave: '-1'",
        "Job b werf.io/weight: '-1'",
        "Deployment db argocd.argoproj.io/sync-wave: '-2'",
        "Job skipped argocd.argoproj.io/hook: SyncFail",
        "ConfigMap local config.kubernetes.io/local-config: 'true'",
    ];
    assert_eq!(describe(&objects), "db a b | app post");
}

#[test]
fn rules_order_objects_in_both_directions() {
    let objects = [
        "Job d config.kubernetes.io/depends-on: batch/namespaces/default/Job/c",
        "Job c kapp.k14s.io/change-rule.1: upsert after upserting x/b",
        "Job b kapp.k14s.io/change-group: 'x/{name}'",
        "Job a kapp.k14s.io/change-rule: upsert before upserting x/b",
        "Job free kapp.k14s.io/change-rule: delete after upserting x/b",
    ];
    assert_eq!(describe(&objects), "a free | b | c | d");
}

#[test]
fn bad_values_and_cycles_are_located() {
    let after_b = "Job a config.kubernetes.io/depends-on: batch/Job/b";
    let late_b = "Job b werf.io/weight: '1'";
    for (objects, expected) in [
        (["Job a helm.sh/hook: soon", "Job b werf.io/weight: x"], "test.yaml:4: job/b: invalid"),
        (["Job a kapp.k14s.io/change-rule: x", "Job b"], "test.yaml:2: job/a: invalid"),
        ([after_b, "Job b config.kubernetes.io/depends-on: batch/Job/a"], "job/b waits for job/a"),
        ([after_b, late_b], "test.yaml:2: job/a: the ordering annotations form a cycle"),
        (["Job a piecework.dev/after-success: b", late_b], "it waits for job/b"),
    ] {
        let message = describe(&objects);
        assert!(message.contains(expected), "{message}");
    }
}

const EARLY: &str = "helm.sh/hook: pre-install, helm.sh/hook-weight: '-1'";
const READS_SECRET: &str = "containers: [{envFrom: [{secretRef: {name: db}}]}]";

/// Formats an object named `db`.
fn format_object(kind: &str, annotations: &str, fields: &str) -> String {
    let version = if matches!(kind, "Deployment" | "StatefulSet") { "apps/v1" } else { "v1" };
    format!(
        "---\napiVersion: {version}\nkind: {kind}
metadata: {{name: db, annotations: {{{annotations}}}}}\n{fields}\n"
    )
}

fn count_unmet(annotations: &str, pod: &str, others: &str) -> usize {
    let job = format!(
        "apiVersion: batch/v1\nkind: Job\nmetadata: {{name: job, annotations: {{{annotations}}}}}
spec: {{template: {{spec: {{{pod}}}}}}}\n"
    );
    hook_needs::find_unmet(&parse_for_test(&(job + others))).unwrap().len()
}

#[test]
fn a_pre_install_hook_finds_only_earlier_hooks() {
    let account = "serviceAccountName: db";
    let binding = "subjects: [{name: db}]\nroleRef: {name: db}";
    let client = "containers: [{args: [psql, -h, db]}]";
    let labels = "spec: {template: {metadata: {labels: {a: b}}}}";
    for (pod, kind, fields, helper) in [
        (READS_SECRET, "Secret", "", None),
        ("imagePullSecrets: [{name: db}]", "Secret", "", None),
        ("volumes: [{projected: {sources: [{configMap: {name: db}}]}}]", "ConfigMap", "", None),
        ("volumes: [{persistentVolumeClaim: {claimName: db}}]", "PersistentVolumeClaim", "", None),
        ("priorityClassName: db", "PriorityClass", "", None),
        (account, "ServiceAccount", "", None),
        (account, "RoleBinding", binding, None),
        (account, "Role", "", Some(("RoleBinding", binding))),
        (client, "Service", "", None),
        ("containers: [{args: ['ping $DB_SERVICE_HOST']}]", "Service", "", None),
        ("containers: [{args: ['db-0.all:80']}]", "StatefulSet", "", None),
        (READS_SECRET, "Service", "", Some(("Secret", "stringData: {URL: 'pg://db/a'}"))),
        (client, "Deployment", labels, Some(("Service", "spec: {selector: {a: b}}"))),
    ] {
        let helper = helper.map(|(kind, fields)| format_object(kind, EARLY, fields));
        let late = format_object(kind, "", fields) + &helper.unwrap_or_default();
        let both = format_object(kind, EARLY, fields) + &late;
        for (hook, pod, others, expected) in [
            ("helm.sh/hook: pre-install", pod, &late, 1),
            ("argocd.argoproj.io/hook: PreSync", pod, &late, 1),
            ("helm.sh/hook: pre-install", pod, &both, 0),
            ("helm.sh/hook: pre-install", "containers: [{args: [db, migrate]}]", &late, 0),
            ("helm.sh/hook: post-install", pod, &late, 0),
            ("helm.sh/hook: pre-upgrade", pod, &late, 0),
        ] {
            assert_eq!(count_unmet(hook, pod, others), expected, "{hook}, {pod}: {others}");
        }
    }
}

#[test]
fn a_hook_does_not_wait_for_optional_objects_or_other_charts() {
    let secret = format_object("Secret", "", "");
    assert_eq!(count_unmet(EARLY, &READS_SECRET.replace("db", "db, optional: true"), &secret), 0);
    let foreign = secret.replace("---", "---\n# Source: other/templates/db.yaml");
    assert_eq!(count_unmet(EARLY, READS_SECRET, &foreign), 0);
}

#[test]
fn the_hooks_of_an_upgrade_are_absent_at_installation() {
    let secret = format_object("Secret", "helm.sh/hook: pre-upgrade", "");
    for hook in ["helm.sh/hook: pre-install", "helm.sh/hook: post-install"] {
        assert_eq!(count_unmet(hook, READS_SECRET, &secret), 1);
    }
}
