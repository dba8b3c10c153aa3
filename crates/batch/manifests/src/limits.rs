//! Timeouts and size limits for reading, checking and submitting manifests.

use std::time::Duration;

/// Maximum attempts of `apply` when it conflicts with concurrent updates.
pub const APPLY_ATTEMPTS: u32 = 5;

/// Maximum size of a manifest.
pub const MAX_MANIFEST_BYTES: u64 = 32 << 20;

/// Maximum nesting of maps and lists in a YAML manifest.
pub const MAX_MANIFEST_DEPTH: usize = 128;

/// Maximum size of the copies that the anchors and aliases of one manifest make.
pub const MAX_ALIAS_BYTES: usize = 32 << 20;

/// What each copied value counts toward that size, besides its text.
pub const ALIAS_VALUE_BYTES: usize = 32;

/// Files beside a manifest that are searched for a missing object.
pub const MAX_SIBLING_FILES: usize = 500;

/// Maximum size of such a file.
pub const MAX_SIBLING_BYTES: u64 = 1 << 20;

/// Timeout for downloading a manifest, including redirects.
pub const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(30);

/// Redirects that the download of a manifest follows.
pub const MAX_DOWNLOAD_REDIRECTS: usize = 10;

/// How long `run` waits for a running service to become ready before it starts the Jobs anyway.
/// The delays that the probes of its running containers declare are added.
pub const SERVICE_READY_TIMEOUT: Duration = Duration::from_secs(30);

/// How long an init container can hold up the Jobs once the other services have stopped starting.
pub const SERVICE_INIT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long services must stay ready after the last Job, whose effects take a moment to show.
pub const SERVICE_FINAL_DELAY: Duration = Duration::from_millis(1500);

/// How long `run` waits for services after the last Job, which is Helm's default `--timeout`.
pub const SERVICE_FINAL_TIMEOUT: Duration = Duration::from_secs(300);

/// The deadline of a Helm hook on a temporary server, which is Helm's default `--timeout`.
pub const HELM_HOOK_SECONDS: i64 = 300;

/// How long `run` waits for a hook to be deleted.
pub const HOOK_DELETION_TIMEOUT: Duration = Duration::from_secs(60);

/// Upper bound of the wait for services before Jobs, including image pulls.
pub const SERVICE_START_TIMEOUT: Duration = Duration::from_secs(600);

/// How often `run` reads the state of services while it waits for them.
pub const SERVICE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How often `run` reads the state of services while Jobs run.
pub const SERVICE_MONITOR_INTERVAL: Duration = Duration::from_secs(1);

/// Restarts of a crashing service after which the Jobs start without it.
pub const AWAITED_SERVICE_RESTARTS: u64 = 2;

/// How long a service may keep crashing before it counts as broken.
pub const SERVICE_CRASH_TIME: Duration = Duration::from_secs(30);

/// Time without a restart after which the earlier restarts of a ready service no longer count.
pub const SERVICE_STEADY_TIME: Duration = Duration::from_secs(60);

/// Time for nodes to install the forwarding rules of new endpoints, which the API does not show.
pub const SERVICE_SETTLE_DELAY: Duration = Duration::from_millis(500);

/// Replaces that delay on a temporary server, whose only node installs its rules before it starts a
/// Pod. It also replaces [`SERVICE_FINAL_DELAY`] there if no Job can have reached a service.
pub const TEMPORARY_SERVICE_DELAY: Duration = Duration::from_millis(300);

/// The longest grace period of a service's Pods at the end of a run.
pub const SERVICE_GRACE_SECONDS: u64 = 3;

/// How long `run` waits for a service to be deleted.
pub const SERVICE_REMOVAL_TIMEOUT: Duration = Duration::from_secs(30);

/// How long `run` waits after its last Job for Pods that do work without a Job.
pub const BARE_POD_TIMEOUT: Duration = Duration::from_secs(30);

/// Log lines that `run` shows of a crashed service.
pub const SERVICE_LOG_LINES: usize = 10;

/// How long an interrupted `run` waits for an in-flight Job creation.
pub const INTERRUPTED_CREATION_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum rehearsals of `run --adapt`. A change can uncover further blockers.
pub const MAX_ADAPT_ROUNDS: u32 = 32;

/// Replicas of one service that the check places. A node holds fewer Pods than this.
pub const MAX_CHECKED_REPLICAS: u64 = 256;

/// Minimum delay between two searches for blockers during a run.
pub const BLOCKER_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The delay after a search for blockers, as a multiple of the time that the search took.
pub const BLOCKER_POLL_IDLE_FACTOR: u32 = 30;

/// How long an error that may be transient, such as an unreachable registry, can hold up a run.
pub const BLOCKER_TIMEOUT: Duration = Duration::from_secs(20);

/// The same for a missing object or a paused Job, which are read directly from the server.
pub const CONFIRMED_BLOCKER_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a run waits for something that only a Pod which never ends could provide.
pub const SERVICE_PROVIDER_TIMEOUT: Duration = Duration::from_secs(120);

/// The longest wait for a back-off or for node pressure to end.
pub const MAX_RECOVERY_TIME: Duration = Duration::from_secs(360);

/// How long a CustomResourceDefinition may take to be established.
pub const ESTABLISH_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a write is retried if the manifest has webhooks and one does not answer.
pub const WEBHOOK_STARTUP_TIMEOUT: Duration = Duration::from_secs(30);
