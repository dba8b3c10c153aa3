//! kube-scheduler and kube-controller-manager on our API server, configured as kubeadm does:
//! their own identities, leader election, delegated authentication, and one ServiceAccount for each
//! controller. The tests create no roles.

use std::{collections::BTreeSet, fs, path::Path, process::Command};

use libtest_mimic::{Failed, Trial};
use piecework_api::kinds;
use piecework_fixture::{
    Kubectl, Server, binary_path,
    etcd::Etcd,
    import_busybox, job,
    kubernetes::{Kubernetes, Process, program},
    text,
};
use piecework_harness::{Requirement, guard};
use serde_json::Value;

const SCHEDULER: &str = "kube-scheduler";
const MANAGER: &str = "kube-controller-manager";

/// Returns the trials for upstream's components and default roles.
pub fn trials() -> [Trial; 2] {
    [
        guard(
            Trial::test(
                "control_plane::upstream::Kubernetes' scheduler and controllers complete an Indexed \
                 Job on our server",
                run_indexed_job,
            ),
            &[Requirement::Root],
        ),
        Trial::test(
            "control_plane::upstream::default roles match those of Kubernetes",
            compare_roles,
        ),
    ]
}

fn run_indexed_job() -> Result<(), Failed> {
    let directory = tempfile::tempdir()?;
    let data = directory.path().join("data");
    let audit_log = directory.path().join("audit.log");
    import_busybox(&data);
    let mut server =
        Server::start_in(&data, &["--no-controllers", "--audit-log", audit_log.to_str().unwrap()]);
    // By default kube-controller-manager creates this directory below /usr.
    let plugins =
        format!("--flex-volume-plugin-dir={}", directory.path().join("plugins").display());
    let components = [
        start_component(SCHEDULER, &data, &[]),
        start_component(
            MANAGER,
            &data,
            &[
                "--use-service-account-credentials",
                "--controllers=*,bootstrapsigner,tokencleaner",
                &plugins,
            ],
        ),
    ];

    let kubectl = Kubectl::new(&program("kubectl"), &server, "mixed");
    let spec = "  completionMode: Indexed\n  completions: 3\n  parallelism: 3\n";
    kubectl.apply(&job("indexed", spec, "Never", "echo $JOB_COMPLETION_INDEX"));
    kubectl.wait("condition=Complete", "job/indexed");
    assert_eq!(
        kubectl.jsonpath(&["job/indexed"], "{.status.completedIndexes} {.status.succeeded}"),
        "0-2 3"
    );
    let logs = kubectl.ok(&["logs", "--selector=job-name=indexed"]);
    assert_eq!(logs.lines().collect::<BTreeSet<_>>(), BTreeSet::from(["0", "1", "2"]));
    // Returns only after Kubernetes' garbage collector has deleted the Pods.
    kubectl.ok(&["delete", "job/indexed", "--cascade=foreground", "--timeout=120s"]);

    drop(components);
    server.stop();
    check_audit_log(&fs::read_to_string(audit_log)?);
    // An informer that cannot decode a bookmark falls back to a list, so only the log shows it.
    let log = fs::read_to_string(directory.path().join(format!("{MANAGER}.log")))?;
    assert_eq!(log.lines().find(|line| line.contains("unable to decode")), None);
    Ok(())
}

/// Starts a component as the user `system:NAME`.
fn start_component(name: &str, data: &Path, extra_flags: &[&str]) -> Process {
    let output = Command::new(binary_path())
        .args(["kubeconfig", "--user", &format!("system:{name}"), "--data-dir"])
        .arg(data)
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", text(&output));
    let kubeconfig = data.with_file_name(format!("{name}.conf"));
    fs::write(&kubeconfig, output.stdout).unwrap();

    let credentials = ["", "authentication-", "authorization-"]
        .map(|purpose| format!("--{purpose}kubeconfig={}", kubeconfig.display()));
    let port = format!("--secure-port={}", piecework_harness::reserve_port());
    let flags = [
        port.as_str(),
        "--bind-address=127.0.0.1",
        "--kube-api-qps=1000",
        "--leader-elect",
        // A component exits when it cannot renew its Lease in time, which a loaded host may cause.
        "--leader-elect-lease-duration=150s",
        "--leader-elect-renew-deadline=120s",
    ];
    let arguments = [&credentials.each_ref().map(String::as_str)[..], &flags, extra_flags].concat();
    Process::start(
        &program(name),
        &arguments,
        fs::File::create(kubeconfig.with_extension("log")).unwrap(),
    )
}

/// Checks that each component acted under its own identity, and that none of their requests was
/// denied or malformed.
fn check_audit_log(log: &str) {
    let mut succeeded = BTreeSet::new();
    let mut failed = BTreeSet::new();
    for line in log.lines() {
        let event: Value = serde_json::from_str(line).unwrap();
        if ![SCHEDULER, MANAGER]
            .iter()
            .any(|name| event["userAgent"].as_str().unwrap().starts_with(name))
        {
            continue;
        }
        let fields = ["/user/username", "/verb", "/objectRef/resource", "/objectRef/subresource"];
        let request = fields
            .iter()
            .filter_map(|field| event.pointer(field)?.as_str())
            .collect::<Vec<_>>()
            .join(" ");
        match event["responseStatus"]["code"].as_u64().unwrap() {
            200..300 => succeeded.insert(request),
            // Absent objects, lost races, and requests in flight when the component was killed.
            404 | 409 | 499 => continue,
            code => failed.insert(format!("{code} {request} {}", event["requestURI"])),
        };
    }
    assert!(failed.is_empty(), "{failed:#?}");
    for request in [
        "system:kube-scheduler create leases",
        "system:kube-scheduler create pods binding",
        "system:kube-controller-manager create leases",
        "system:serviceaccount:kube-system:job-controller create pods",
        "system:serviceaccount:kube-system:job-controller update jobs status",
        "system:serviceaccount:kube-system:generic-garbage-collector delete pods",
    ] {
        assert!(succeeded.contains(request), "{request} is not among {succeeded:#?}");
    }
}

/// Our roles grant nothing that Kubernetes' do not, and lack nothing on the resources we serve.
fn compare_roles() -> Result<(), Failed> {
    let upstream = Kubernetes::without_controllers(Etcd::start(1, None));
    let directory = tempfile::tempdir()?;
    let server =
        Server::start_in(&directory.path().join("data"), &["--no-agent", "--no-controllers"]);
    let list = [
        "get",
        "clusterroles,clusterrolebindings,roles,rolebindings",
        "--all-namespaces",
        "--output=json",
    ];
    let ours: Value =
        serde_json::from_str(&Kubectl::new(&program("kubectl"), &server, "default").ok(&list))?;
    let is_control_plane = |object: &&Value| {
        ["controller", "scheduler", "extension-apiserver"]
            .iter()
            .any(|word| object["metadata"]["name"].as_str().unwrap().contains(word))
    };
    let ours: Vec<&Value> = elements(&ours["items"]).filter(is_control_plane).collect();
    assert!(!ours.is_empty());
    // kube-apiserver creates its RBAC objects after it starts to listen, the RoleBindings last.
    for [_, namespace, name] in
        ours.iter().map(|object| identify(object)).filter(|[kind, ..]| *kind == "RoleBinding")
    {
        upstream.kubectl(&[
            "wait",
            "--for=create",
            "--timeout=5m",
            "--namespace",
            namespace,
            "rolebinding",
            name,
        ]);
    }
    let upstream_objects: Value = serde_json::from_str(&upstream.kubectl(&list))?;

    for object in ours {
        let id = identify(object);
        let reference = elements(&upstream_objects["items"])
            .find(|other| identify(other) == id)
            .ok_or(format!("Kubernetes has no {id:?}"))?;
        assert_eq!(object["roleRef"], reference["roleRef"], "{id:?}");
        assert!(
            elements(&object["subjects"])
                .all(|subject| elements(&reference["subjects"]).any(|other| other == subject)),
            "{id:?}"
        );
        let granted = expand_rules(object);
        let expected = expand_rules(reference);
        let excess: Vec<_> = granted.difference(&expected).collect();
        let missing: Vec<_> = expected
            .difference(&granted)
            .filter(|[group, resource, ..]| is_served(group, resource))
            .collect();
        assert!(
            excess.is_empty() && missing.is_empty(),
            "{id:?} grants {excess:?} in excess and lacks {missing:?}"
        );
    }
    Ok(())
}

fn elements(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// Returns kind, namespace and name.
fn identify(object: &Value) -> [&str; 3] {
    [&object["kind"], &object["metadata"]["namespace"], &object["metadata"]["name"]]
        .map(|field| field.as_str().unwrap_or_default())
}

/// Returns each combination of group, resource, verb and object name that a role allows.
fn expand_rules(role: &Value) -> BTreeSet<[&str; 4]> {
    let mut permissions = BTreeSet::new();
    for rule in elements(&role["rules"]) {
        let [groups, resources, verbs, mut names] =
            ["apiGroups", "resources", "verbs", "resourceNames"]
                .map(|field| elements(&rule[field]).filter_map(Value::as_str).collect::<Vec<_>>());
        if names.is_empty() {
            names.push("*");
        }
        for group in &groups {
            for resource in &resources {
                for verb in &verbs {
                    permissions.extend(names.iter().map(|name| [*group, *resource, *verb, *name]));
                }
            }
        }
    }
    permissions
}

fn is_served(group: &str, resource: &str) -> bool {
    let (plural, subresource) = resource.split_once('/').unwrap_or((resource, ""));
    let kind = kinds::served_kinds()
        .chain(kinds::create_only_kinds())
        .find(|kind| (&*kind.group, &*kind.plural) == (group, plural));
    matches!(plural, "*" | "signers")
        || kind
            .is_some_and(|kind| subresource.is_empty() || kind.subresource(subresource).is_some())
}
