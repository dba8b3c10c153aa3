//! Renders docs/reference/annotations.md.
//!
//! Names whose constants this crate cannot reach are spelled out. tests/onboarding/help.rs compares
//! the page with the sources in both directions.

use piecework_api::{
    admission::{network_policy, quota},
    cron, driver_volume, gpu_share, node_labels, share_weight, volume_binding,
};
use piecework_batch_api::{
    backoff_curve,
    extensions::{self, intervention},
    files,
    items::{self, PathPart, Placeholder, batch, steering},
    run_time, sweep, team,
};

use super::markdown::NOTICE;
use crate::cli::EXTERNAL_MANAGER;

struct Section {
    title: &'static str,
    introduction: &'static str,
    /// Names and their descriptions.
    rows: &'static [(&'static str, &'static str)],
}

pub fn render() -> String {
    let mut page = format!(
        "# Annotations and labels\n\n{NOTICE}\n\n\
         piecework extends ordinary objects with annotations, which Kubernetes ignores.\n\
         [Job extensions](../spec/extensions.md) specifies their behaviour in full.\n"
    );
    page.extend([JOB, POD_TEMPLATE, CRON_JOB, NAMESPACE, POLICY, NODE].map(render_section));
    page += &render_pod_annotations();
    page.extend([LABELS, CONDITIONS, OTHER_NAMES, INTERNAL, CRI].map(render_section));
    page
}

fn render_section(Section { title, introduction, rows }: Section) -> String {
    let mut text = format!("\n## {title}\n\n{introduction}\n\n| Name | Meaning |\n|---|---|\n");
    text.extend(rows.iter().map(|(name, meaning)| format!("| `{name}` | {meaning} |\n")));
    text
}

fn render_pod_annotations() -> String {
    let mut text = String::from(
        "\n## Pod annotations\n\n\
         The Job controller gives each Pod its item in these. Read them with the downward API.\n\n\
         | Name | Placeholder on the command line | Example |\n|---|---|---|\n",
    );
    for placeholder in PathPart::ALL.map(Placeholder::Line).into_iter().chain([Placeholder::Index])
    {
        let name = placeholder.annotation();
        let token = placeholder.token();
        let example = placeholder.evaluate(0, Some("data/a.csv")).unwrap_or_default();
        text += &format!("| `{name}` | `{token}` | `{example}` |\n");
    }
    text
}

const JOB: Section = Section {
    title: "Job annotations",
    introduction: "Set these in the `metadata` of a Job, or in `spec.jobTemplate.metadata` of \
                   a CronJob. The server rejects unknown and misplaced ones. Durations look \
                   like `90s` or `1h30m`.",
    rows: &[
        (
            items::INDEXES_ANNOTATION,
            "The item indexes of an Indexed Job, such as `1,5-9,20-100:10`. Flag: `--array`.",
        ),
        (
            items::INPUTS_ANNOTATION,
            "The ConfigMaps with one input line per item. `files:2,1` means two lines in \
             `files-0` and one in `files-1`. Flag: `--each-line`.",
        ),
        (
            items::PARAMETERS_ANNOTATION,
            "The names of an item's values as a JSON array. Each input line is then a JSON array \
             of strings. Flags: `--each`, `--each-row`.",
        ),
        (
            batch::BATCH_ANNOTATION,
            "How many items each Pod gets: a number or `auto`. Flag: `--batch`.",
        ),
        (
            extensions::AFTER_SUCCESS_ANNOTATION,
            "Comma-separated Jobs that must complete before this one starts. Flag: `--after`.",
        ),
        (
            extensions::AFTER_FAILURE_ANNOTATION,
            "Comma-separated Jobs that must fail before this one starts. Flag: `--after-failure`.",
        ),
        (
            extensions::AFTER_ANY_ANNOTATION,
            "Comma-separated Jobs that must finish before this one starts. Flag: `--after-any`.",
        ),
        (
            extensions::PRIORITY_ANNOTATION,
            "An integer that orders the waiting Jobs of one namespace, the highest first. Default: \
             0. Flag: `--priority`.",
        ),
        (
            extensions::START_DEADLINE_ANNOTATION,
            "Fail the Job if a Pod is pending, or none can be created, for this long. Flag: \
             `--start-deadline`.",
        ),
        (
            extensions::RUN_DEADLINE_ANNOTATION,
            "Fail the Job this long after its first container starts. Flag: `--run-deadline`.",
        ),
        (
            extensions::TIMEOUT_EXCLUDES_STARTUP_ANNOTATION,
            "If `\"true\"`, a Pod's `activeDeadlineSeconds` counts from the start of its first \
             container.",
        ),
        (
            backoff_curve::BASE_ANNOTATION,
            "The delay after the first failure, which doubles with each further one. Default: \
             `10s`.",
        ),
        (
            backoff_curve::CAP_ANNOTATION,
            "The longest delay after a failure. Default: the server's `--job-backoff-cap`.",
        ),
        (
            extensions::OOM_MEMORY_CAP_ANNOTATION,
            "Retry a container that runs out of memory with a higher limit, up to this quantity. \
             Flag: `--max-memory`.",
        ),
        (
            extensions::OOM_MEMORY_FACTOR_ANNOTATION,
            "The factor by which that limit grows, from 1.1 to 16. Default: `\"2\"`.",
        ),
        (
            extensions::FAIL_STOPPED_PODS_ANNOTATION,
            "If `\"true\"`, a Pod that is stopped by its deletion fails even if it exits with 0.",
        ),
        (
            piecework_batch_api::image_pin::IMAGE_ANNOTATION,
            "`IMAGE=REPOSITORY@DIGEST`: the version that containers with this image run. Set for \
             every Job made with `--image`.",
        ),
        (
            extensions::COMMAND_ANNOTATION,
            "If `\"true\"`, signals reach all processes of the first container, and background \
             processes get the grace period to finish. Set for every Job made from options.",
        ),
        (
            files::UPLOAD_ANNOTATION,
            "The digest of the snapshot in each item's working directory. Flag: `--upload`.",
        ),
        (
            files::COLLECT_ANNOTATION,
            "A JSON array of patterns for the files to store after each item. Without it, all that \
             an item writes in its upload is stored. Flags: `--collect`, and `--no-collect` for `[]`.",
        ),
        (
            files::UPLOAD_DIRECTORY_ANNOTATION,
            "The uploaded directory on the client. Flag: `--upload`.",
        ),
        (
            piecework_batch_api::transfer::BUCKET_ANNOTATION,
            "On Kubernetes, the bucket that has a command's records. From `PIECEWORK_BUCKET`.",
        ),
        (
            piecework_batch_api::transfer::NEXT_RERUN_ANNOTATION,
            "The next rerun in that bucket. Once it has expired, so have this Job's results.",
        ),
        (extensions::UMASK_ANNOTATION, "The octal umask of a command."),
        (
            extensions::SHARED_DIRECTORY_ANNOTATION,
            "`true` if a host command may run on any node. Flag: `--shared-dir`.",
        ),
        (
            extensions::PROGRAM_ANNOTATION,
            "Where the program was found at submission. Flag: `--host`.",
        ),
        (
            extensions::CANCEL_ANNOTATION,
            "If `\"true\"`, terminate the Pods and fail the Job. Set by `piecework cancel`.",
        ),
        (
            steering::CANCELLED_ITEMS_ANNOTATION,
            "The items of a command to stop or leave out. Set by `piecework cancel --index`.",
        ),
        (
            batch::ITEM_TIMEOUT_ANNOTATION,
            "How long each item may run, instead of the Pod's \
             `activeDeadlineSeconds`. Set by `piecework update --timeout`.",
        ),
        (
            extensions::TTL_AFTER_SUCCESS_ANNOTATION,
            "Delete the Job this long after it completes. Flag: `--ttl-after-success`.",
        ),
        (
            extensions::TTL_AFTER_FAILURE_ANNOTATION,
            "Delete the Job this long after it fails. Flag: `--ttl-after-failure`.",
        ),
        (
            extensions::ON_FAILURE_ANNOTATION,
            "The host command to run if the Job fails, with its directory, node and user, as JSON. \
             Flag: `--on-failure`.",
        ),
        (
            extensions::WEBHOOK_URL_ANNOTATION,
            "The URL to notify when the Job finishes. The server must allow it. Flag: \
             `--webhook`.",
        ),
        (
            extensions::WEBHOOK_SECRET_ANNOTATION,
            "The Secret with the key that signs the webhook. Flag: `--webhook-secret`.",
        ),
        (
            extensions::TRIGGERED_ANNOTATION,
            "If `\"true\"`, the Job counts for its CronJob's `concurrencyPolicy`. Set by \
             `piecework trigger`.",
        ),
        (
            items::RERUN_OF_ANNOTATION,
            "The UID of the original Job. Set by `piecework rerun`, also as a label.",
        ),
        (
            sweep::SWEEP_ANNOTATION,
            "The number of a rerun, the items of its sweep, and how the items outside it ended.",
        ),
        (sweep::DIRECTORY_ANNOTATION, "The directory in which a command was started."),
        (
            sweep::MANIFESTS_ANNOTATION,
            "The files from which `rerun` reads the other objects of a local run.",
        ),
        (sweep::COMMAND_LINE_ANNOTATION, "A command as it was typed, for lists."),
        (sweep::OPTIONS_ANNOTATION, "The options of a command, for `--resume` and `rerun`."),
        (
            sweep::DEPENDS_ON_ANNOTATION,
            "What the results depend on, and the changes that `--stale keep` has accepted.",
        ),
    ],
};

const CRON_JOB: Section = Section {
    title: "CronJob annotations",
    introduction: "Set this in the `metadata` of the CronJob itself.",
    rows: &[(
        cron::annotations::DAYLIGHT_SAVING,
        "With `wall-clock`, the default, a time that a clock change skips does not run and a \
             repeated time runs twice. With `once-a-day`, both run once.",
    )],
};

const NAMESPACE: Section = Section {
    title: "Namespace annotations",
    introduction: "See [Scheduling](../spec/scheduling.md) for how shares are computed.",
    rows: &[
        (
            share_weight::ANNOTATION,
            "The namespace's weight when several compete for capacity, a positive number. Default: \
             `\"1\"`.",
        ),
        (
            team::ACCOUNT_ANNOTATION,
            "The Unix account that the namespace's Pods run as, such as `alice:1001`. The server \
             also sets it on Jobs. See [Team servers](../spec/team.md).",
        ),
        (
            "piecework.dev/tag-filter",
            "Which image names may have been imported. Set by the server.",
        ),
    ],
};

const POLICY: Section = Section {
    title: "LimitRange and ResourceQuota annotations",
    introduction: "See [Policy](../spec/team.md#policy).",
    rows: &[
        (
            team::policy::MEMBERS_ANNOTATION,
            "In the namespace `piecework-policy`: the comma-separated accounts for which the \
             object is an exception.",
        ),
        (
            run_time::DEFAULT_RUN_TIME_ANNOTATION,
            "LimitRange: the time limit of Pods that have none, such as `4h`. The server also sets \
             it on the Jobs that get it.",
        ),
        (
            run_time::MAX_RUN_TIME_ANNOTATION,
            "LimitRange: the longest time limit. The server also sets it on Jobs and Pods.",
        ),
        (
            piecework_api::reserved::BUDGET_RESOURCE,
            "ResourceQuota, as an entry of `spec.hard`: a member's storage budget in bytes.",
        ),
    ],
};

const POD_TEMPLATE: Section = Section {
    title: "Pod template annotations",
    introduction: "Set these in `spec.template.metadata`, or on a Pod.",
    rows: &[(
        gpu_share::ANNOTATION,
        "The [fraction](../guide/gpus.md#sharing-a-gpu) of its one GPU that a Pod reserves, such as \
         `\"0.2\"`. Flag: `--gpus`.",
    )],
};

const NODE: Section = Section {
    title: "Node annotations",
    introduction: "See [GPUs and distributed training](../guide/gpus.md).",
    rows: &[
        (
            extensions::DISABLED_DEVICES_ANNOTATION,
            "Comma-separated CDI names of devices that are out of service.",
        ),
        (
            driver_volume::DRIVERS_ANNOTATION,
            "Comma-separated names given to `--volume-driver`. Set by the agent.",
        ),
        (
            piecework_batch_api::usage::storage::NODE_ANNOTATION,
            "The bytes that the node holds for each team member, as JSON. Set by the agent.",
        ),
    ],
};

const LABELS: Section = Section {
    title: "Labels",
    introduction: "Agents set the Node labels, which you can use in a `nodeSelector`.",
    rows: &[
        (node_labels::TEMPORARY_LABEL, "Node: it is removed when its agent leaves or is silent."),
        (node_labels::HOST_IMAGE_LABEL, "Node: whether Pods may use the host image."),
        (node_labels::HOST_PROCESSES_LABEL, "Node: whether Pods may run host processes."),
        (
            node_labels::UNENFORCED_LIMITS_LABEL,
            "Node: which of `cpu`, `memory` and `devices` it has no cgroup for, separated by dots.",
        ),
        (
            node_labels::ROOT_UID_LABEL,
            "Node: the host user that root in a container acts as; 0 unless the agent is \
             rootless.",
        ),
        (piecework_images::engine::NODE_LABEL, "Node: its `--images-from`, or empty."),
        (items::INPUTS_LABEL, "ConfigMap: the name of the inputs that it is a part of."),
        (piecework_batch_api::history::PARENT_JOB_LABEL, "Pod: the Job whose Pod owns it."),
        (piecework_batch_api::history::PARENT_JOB_UID_LABEL, "Pod: the UID of that Job."),
        (
            piecework_batch_api::history::SERVICE_LABEL,
            "Pod: it only ran beside that Job, whose record keeps its log.",
        ),
    ],
};

const CONDITIONS: Section = Section {
    title: "Job conditions",
    introduction: "These types appear in `status.conditions` of Jobs with the matching \
                   annotations.",
    rows: &[
        (extensions::DEPENDENCIES_MET_CONDITION, "`False` while the Job waits for other Jobs."),
        (extensions::DEPENDENCIES_PARTLY_MET_CONDITION, "The message lists those that are met."),
        ("piecework.dev/PodCreationBlocked", "A Job with a start deadline cannot create any Pod."),
        (piecework_api::gang::FINISHING_CONDITION, "A gang has successes that do not count yet."),
        (piecework_api::gang::STOPPING_CONDITION, "A gang is being stopped as a whole, and why."),
        ("piecework.dev/Started", "The run deadline counts from this condition's transition time."),
        ("piecework.dev/MemoryRaised", "The message lists the raised memory limits."),
        (batch::RETRIES_CONDITION, "The message lists the items of batches that are retried."),
        (extensions::WEBHOOK_DELIVERED_CONDITION, "The result of the latest webhook attempt."),
    ],
};

const OTHER_NAMES: Section = Section {
    title: "Other names",
    introduction: "These are values of fields.",
    rows: &[
        (
            piecework_images::host::NAME,
            "The image that is a copy-on-write view of the node's root filesystem.",
        ),
        (
            piecework_batch_api::host_process::IMAGE,
            "The image name that runs a program on the host itself. Flag: `--host`.",
        ),
        (
            extensions::STOP_SIGNAL_ANNOTATION,
            "The signal, such as `SIGINT`, that `run` passes on to a Pod. On a Job, no item starts.",
        ),
        (
            piecework_batch_api::attempts::INTERRUPTED_CONDITION,
            "The Pod condition that tells an interrupted command from a failed one.",
        ),
        (batch::PROGRESS_CONDITION, "The Pod condition that lists a batch's finished items."),
        (EXTERNAL_MANAGER, "The `spec.managedBy` that hands a Job to `piecework controllers`."),
        (volume_binding::PROVISIONER, "The provisioner of the built-in StorageClass."),
        (
            extensions::WEBHOOK_FINALIZER,
            "The finalizer that keeps a Job until its webhook is delivered or abandoned.",
        ),
        (
            extensions::NOTICE_DELIVERED_CONDITION,
            "The condition of a failed Job with the state of its `--on-failure` command.",
        ),
        (
            extensions::NOTICE_FINALIZER,
            "The finalizer that keeps a Job until its `--on-failure` command has ended.",
        ),
        ("piecework.dev/gpu-memory", "In `metrics.k8s.io`: the GPU memory that is in use."),
        ("piecework.dev/gpu-memory-total", "In `metrics.k8s.io`: the size of a node's GPUs."),
        ("piecework.dev/gpu-percent", "In `metrics.k8s.io`: how busy a node's GPUs are."),
    ],
};

const INTERNAL: Section = Section {
    title: "Internal annotations",
    introduction: "piecework keeps its own state in these. Do not edit them.",
    rows: &[
        (extensions::SUBMITTER_ANNOTATION, "Workload or Pod: the user to whom it is charged."),
        (intervention::HELD_BY_ANNOTATION, "Job or CronJob: the administrator who holds it."),
        (intervention::CANCELLED_BY_ANNOTATION, "Job: the user who cancelled it."),
        (intervention::ITEMS_CANCELLED_BY_ANNOTATION, "Job: the users who cancelled its items."),
        (extensions::SUBMITTED_AT_ANNOTATION, "Pod: when its command was submitted, precisely."),
        (gpu_share::SLOT_ANNOTATION, "Pod: a number that the Pods on one GPU have in common."),
        (extensions::ORIGINAL_TTL_ANNOTATION, "Job: the TTLs that `piecework run` has extended."),
        (extensions::ORIGINAL_DEADLINE_ANNOTATION, "Job: its deadline before `cancel`."),
        (cron::annotations::SCHEDULE_CHANGED_AT, "CronJob: when the schedule was last edited."),
        (
            cron::annotations::OBSERVED_SCHEDULE,
            "CronJob: the schedule that the controller last saw.",
        ),
        (
            "piecework.dev/job-index-disruption-count",
            "Pod: how many failures of its index do not lengthen the retry delay.",
        ),
        (
            piecework_batch_api::attempts::FAIL_ON_FAULT_ANNOTATION,
            "Pod: a node fault fails its item.",
        ),
        (
            piecework_batch_api::attempts::FAILED_PLACEMENTS_ANNOTATION,
            "Pod: the nodes and devices on which its items have failed.",
        ),
        (
            piecework_batch_api::attempts::LAST_RETRY_ANNOTATION,
            "Pod: it may wait for devices on which its item has not failed.",
        ),
        (
            piecework_batch_api::attempts::MAIN_CONTAINER_ANNOTATION,
            "Pod: the container that runs its command or batch, unless that is `main`.",
        ),
        ("piecework.dev/oom-next-memory", "Pod: the memory limits of a retry after an OOM kill."),
        (
            piecework_api::gang::MIN_COUNT_ANNOTATION,
            "Pod: marks a member of a gang, with its `minCount` at creation.",
        ),
        (batch::BATCH_INDEXES_ANNOTATION, "Pod: the item indexes of its batch."),
        (batch::BATCH_INPUTS_ANNOTATION, "Pod: the input lines of its batch."),
        (batch::BATCH_MAX_FAILS_ANNOTATION, "Pod: how many failed items end its batch."),
        (batch::BATCH_SLICE_ANNOTATION, "Pod: for how long its batch starts items."),
        (batch::slots::BATCH_SLOTS_ANNOTATION, "Pod: how many items of its batch run at once."),
        (steering::BATCH_DRAIN_ANNOTATION, "Pod: its batch ends after the current item."),
        (node_labels::DEPARTED_ANNOTATION, "Node: its temporary agent has left."),
        ("piecework.dev/agent", "Node: the agent that owns it."),
        (network_policy::UNSUPPORTED_ANNOTATION, "Node: why it cannot enforce NetworkPolicies."),
        (quota::RELEASED_PODS_ANNOTATION, "ResourceQuota: existing Pods that no longer count."),
        ("piecework.dev/has-v2-fields", "HorizontalPodAutoscaler: the `v1` view omits fields."),
    ],
};

const CRI: Section = Section {
    title: "CRI labels and annotations",
    introduction: "With `--runtime cri=...`, the agent sets these on the runtime's sandboxes \
                   and containers.",
    rows: &[
        ("piecework.dev/root", "Label: the data directory that owns it."),
        ("piecework.dev/id", "Label: the agent's ID of the container."),
        ("piecework.dev/image", "The image name from the Pod."),
        ("piecework.dev/terminal", "Marks a container with a terminal."),
        ("piecework.dev/max-log-bytes", "The size limit of the container's log."),
        ("piecework.dev/sandbox", "The sandbox's specification, for use after a restart."),
        ("piecework.dev/services-address", "The address of the sandbox's second interface."),
    ],
};
