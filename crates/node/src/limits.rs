//! Every delay, limit and buffer of the node agent, as named constants (listed in docs/limits.md).
//!
//! In: nothing. Out: constants. Never: a value that a Pod or an option decides.

use std::time::Duration;

use jiff::SignedDuration;

/// First delay before a failed container or image pull is tried again, seconds (spec/jobs.md 9.3).
pub const BACKOFF_BASE_SECONDS: i64 = 10;
/// Longest such delay, seconds (spec/jobs.md 9.3).
pub const BACKOFF_CAP_SECONDS: i64 = 300;
/// A container that ran this long before it ended starts again without delay, seconds (spec/jobs.md 9.3).
pub const BACKOFF_RESET_SECONDS: i64 = 600;
/// Delay before a container is tried again that could not be made, or whose image is not here and must not be pulled, seconds (upstream: 10
/// to 15). Whoever brings what is missing does not wait for long. With pull policy Always it is that of failed containers.
pub const MISSING_RETRY_SECONDS: i64 = 10;
/// What seems to have happened so much later than now did so before the clock was set back. The API server allows tokens as much.
pub const CLOCK_SET_BACK: SignedDuration = SignedDuration::from_secs(60);
/// How long a pull that failed shows `ErrImagePull`, seconds; then `ImagePullBackOff` until the next try (upstream shows it until the Pod's
/// next sync).
pub const PULL_ERROR_SECONDS: i64 = 2;
/// First delay before a volume that cannot be made is tried again, seconds (upstream: half of one).
pub const MOUNT_BACKOFF_BASE_SECONDS: i64 = 1;
/// Longest such delay, seconds (upstream's).
pub const MOUNT_BACKOFF_CAP_SECONDS: i64 = 122;
/// The same of a Pod with a claim, which may be bound any moment, seconds (upstream looks again at each sync of the Pod).
pub const CLAIM_BACKOFF_CAP_SECONDS: i64 = 10;
/// First delay before a sandbox is created or removed again after a failure, seconds.
pub const SANDBOX_BACKOFF_BASE_SECONDS: i64 = 1;
/// Longest such delay, seconds.
pub const SANDBOX_BACKOFF_CAP_SECONDS: i64 = 60;
/// Attempts of one container that are remembered. The back-off cap is reached after 6, so 16 decide every delay exactly.
pub const ATTEMPTS_REMEMBERED: usize = 16;

/// First delay before a refused API write (status, final DELETE) or a failed signal is tried again.
pub const WRITE_RETRY_BASE: Duration = Duration::from_millis(200);
/// Longest such delay.
pub const WRITE_RETRY_CAP: Duration = Duration::from_secs(30);

/// How long nothing is told of a new Pod, unless it ends: what is over by then is one write instead of three.
pub const FIRST_STATUS_DELAY: Duration = Duration::from_millis(50);

/// The same for each of several new Pods, if that is longer: they start in turns, so each takes as much longer.
pub const SHARED_STATUS_DELAY: Duration = Duration::from_millis(25);

/// The same while more Pods are as new as can start at once.
pub const CROWDED_STATUS_DELAY: Duration = Duration::from_secs(1);

/// Sandboxes and containers being created at one time on this node; more wait their turn.
pub const CONCURRENT_STARTS: usize = 16;
/// How long one of these counts. What takes longer waits for something, perhaps for ever, and the next one begins beside it.
pub const START_TURN: Duration = Duration::from_secs(2);
/// Pulls at one time on this node.
pub const CONCURRENT_PULLS: usize = 16;
/// Those of them from one registry.
pub const CONCURRENT_PULLS_OF_REGISTRY: usize = 8;
/// Those of them for one image, which share its download.
pub const CONCURRENT_PULLS_OF_IMAGE: usize = 4;

/// How long the certificate of the cluster's authority is not read again for the next Pod.
pub const AUTHORITY_AGE: Duration = Duration::from_secs(1);
/// How often the ConfigMaps and Secrets behind the files of running containers are read again (the kubelet's syncFrequency is a minute).
pub const FILES_PERIOD: Duration = Duration::from_secs(30);
/// How often a followed log is looked at where the kernel has no watch left to give.
pub const LOG_PERIOD: Duration = Duration::from_secs(1);
/// How long the end of a followed log waits for the Pod's status to say the same.
pub const LOG_END_PATIENCE: Duration = Duration::from_secs(1);
/// How long a container may outlive SIGKILL before an Event says so.
pub const KILL_PATIENCE: Duration = Duration::from_secs(30);
/// Earlier runs of a container whose logs are kept (`kubectl logs --previous` reads the newest of them).
pub const LOGS_OF_EARLIER_RUNS: u32 = 1;
/// How often the image store is looked at for images that nobody uses (the kubelet's period).
pub const IMAGE_COLLECTION_PERIOD: Duration = Duration::from_secs(300);
/// Times that the removal of an image finds pulls under way before it is given up: the eviction of Pods waits for it.
pub const IMAGE_REMOVAL_TRIES: u32 = 30;
/// Pause between them.
pub const IMAGE_REMOVAL_PAUSE: Duration = Duration::from_secs(1);
/// An image is kept for so long after it was first seen, seconds (the kubelet's imageMinimumGCAge).
pub const LEAST_IMAGE_AGE_SECONDS: i64 = 120;
/// Percent of the disk in use from which images that nobody uses are removed (the kubelet's imageGCHighThresholdPercent).
pub const IMAGE_HIGH_PERCENT: u64 = 85;
/// Percent of the disk in use at which that ends (the kubelet's imageGCLowThresholdPercent).
pub const IMAGE_LOW_PERCENT: u64 = 80;
/// How often the disk usage of Pods that have limits for it is measured.
pub const DISK_USAGE_PERIOD: Duration = Duration::from_secs(10);
/// How many times as long as that took the next measurement waits at least.
pub const DISK_USAGE_REST: u32 = 4;
/// How often free disk space, inodes and process numbers are looked at; stalls for memory are told by the kernel (the kubelet's
/// housekeeping interval).
pub const PRESSURE_PERIOD: Duration = Duration::from_secs(10);
/// How often the runtime is asked whether it can take Pods.
pub const RUNTIME_CHECK_PERIOD: Duration = Duration::from_secs(10);
/// How long it may take to say so, or to list its images for the Node: the Lease must not wait for it.
pub const RUNTIME_ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// A node whose runtime could not for so long is not ready (the kubelet's maxWaitForContainerRuntime).
pub const RUNTIME_DOWN_AFTER: Duration = Duration::from_secs(30);
/// How long a pressure is told after it was last seen (the kubelet's evictionPressureTransitionPeriod).
pub const PRESSURE_TRANSITION: Duration = Duration::from_secs(300);
/// How long the next eviction waits for the end of the last one, seconds (the kubelet's podCleanupTimeout).
pub const EVICTION_WAIT_SECONDS: i64 = 30;
/// Grace period of a Pod that is evicted at once, seconds (upstream's immediateEvictionGracePeriodSeconds).
pub const EVICTION_GRACE_SECONDS: i64 = 1;
/// Minimum seconds between the stop signal and SIGKILL, as on a kubelet (spec/jobs.md 9.6).
pub const LEAST_GRACE_SECONDS: i64 = 2;
/// How long a stopping agent tries to write the last status of a Pod or of its Node.
pub const SHUTDOWN_REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a host shutdown waits beyond its grace period for killed containers and their records.
pub const SHUTDOWN_OVERRUN: Duration = Duration::from_secs(10);
/// Bytes of the files that one container's volumes have from ConfigMaps, Secrets and fields of the Pod, with a page for each. One object
/// has a MiB at most, but a Pod can mount it thousands of times.
pub const CONTAINER_FILES_BYTES: usize = 128 << 20;
/// Length from which `$(NAME)` is not replaced any further, in bytes. The kernel takes no argument or variable of 32 pages, and no page has
/// more than 64 KiB.
pub const EXPANDED_BYTES: usize = 2 << 20;
/// Bytes of a container's variables, and of its command, beyond which nothing is worked out any more. The kernel takes 6 MiB of both
/// together.
pub const ARGUMENTS_BYTES: usize = 8 << 20;
/// Processes and threads of one Pod (cgroup `pids.max`).
pub const POD_PIDS_LIMIT: i64 = 16_384;
/// How long a start waits for the filesystem of a `hostPath` or a claim to answer; then the Pod is told `FailedMount`, and tries again.
pub const HOST_PATH_TIMEOUT: Duration = Duration::from_secs(10);
/// Such paths that are waited for at one time, each by a thread; Pods with further ones wait.
pub const UNANSWERED_HOST_PATHS: usize = 1024;
/// Most images that a Node's status names, the largest first, as upstream.
pub const TOLD_IMAGES: usize = 50;
/// Most names of one of them, as upstream.
pub const TOLD_IMAGE_NAMES: usize = 5;
/// Pods that one node announces as its capacity. Upstream announces 110; one machine of many short Jobs needs more.
pub const DEFAULT_MAX_PODS: u32 = 1000;

/// Bytes of the answer to a probe that are read and told.
pub const PROBE_BODY_BYTES: usize = 10 * 1024;
/// Time between attempts of a gRPC probe to connect, within its own timeout (upstream's client: the same, with jitter).
pub const GRPC_CONNECT_RETRY: Duration = Duration::from_secs(1);
/// Redirects that an HTTP probe or hook follows.
pub const PROBE_REDIRECTS: u32 = 10;
/// Connections to the API server that the agent passes on at one time; more are closed.
pub const RELAYED_CONNECTIONS: usize = 4096;
/// How many of them one Pod can have.
pub const RELAYED_CONNECTIONS_OF_A_POD: usize = 256;
/// Pause after a connection could not be accepted, as when file descriptors run out.
pub const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// Tries to find a network for Pods that no other node has, while others look too.
pub const NETWORK_CHOICES: usize = 16;
/// How long a start waits for the first list of Services, before it is tried again later.
pub const SERVICES_WAIT: Duration = Duration::from_secs(10);
/// How long the first rules of an agent wait for the lists of its Pods and of all Nodes.
pub const FIRST_RULES_WAIT: Duration = Duration::from_secs(5);
/// Pause after each change of the rules of Services: what changes meanwhile is applied together.
pub const FORWARDING_INTERVAL: Duration = Duration::from_millis(100);
/// How often the agent looks whether its rules are still there: a firewall that is restarted takes all away.
pub const FORWARDING_CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// Longest pause before rules that were refused are tried again.
pub const FORWARDING_RETRY_CAP: Duration = Duration::from_secs(30);
/// Connections of load balancers, for one Service, that are served at one time; for one more the oldest is closed.
pub const HEALTH_CONNECTIONS: usize = 64;
/// How long a load balancer has for its question whether a Service has Pods here.
pub const HEALTH_PATIENCE: Duration = Duration::from_secs(5);
/// Questions of Pods that wait for the host's resolvers at one time; more are answered with SERVFAIL.
pub const DNS_QUESTIONS: usize = 1024;
/// How many of them one Pod can have.
pub const DNS_QUESTIONS_OF_A_POD: usize = 256;
/// Services of the type ExternalName that are followed from one to the next for a question.
pub const DNS_ALIASES: usize = 8;
/// TCP connections that the DNS server serves at one time; more are closed.
pub const DNS_CONNECTIONS: usize = 512;
/// How many of them one Pod can have.
pub const DNS_CONNECTIONS_OF_A_POD: usize = 64;
/// A DNS connection over TCP that rests for so long is closed.
pub const DNS_CONNECTION_IDLE: Duration = Duration::from_secs(10);
/// Resolvers of the host that are asked, one after the other, as resolvers do (resolv.conf(5)).
pub const DNS_UPSTREAMS: usize = 3;
/// How long one of them has for its response.
pub const DNS_UPSTREAM_TIMEOUT: Duration = Duration::from_secs(2);

/// Bytes of the termination messages of all containers of a Pod together, in equal shares (upstream's MaxPodTerminationMessageLogLength).
pub const POD_MESSAGES_BYTES: usize = 12 * 1024;
/// Bytes of an image's name, and of why a container waits, in its status. The Pod with it must still fit into the store.
pub const STATUS_TEXT_BYTES: usize = 4096;
/// Lines of the log used as termination message (`FallbackToLogsOnError`, spec/jobs.md 9.2).
pub const FALLBACK_LOG_LINES: u64 = 80;
/// Bytes of the log used as termination message (spec/jobs.md 9.2).
pub const FALLBACK_LOG_BYTES: usize = 2048;

/// How often the Lease is renewed while it is good (spec/jobs.md 9.7).
pub const LEASE_RENEWALS: u32 = 4;
/// How long a renewed Lease is good unless something else is said, seconds (spec/jobs.md 9.7).
pub const LEASE_SECONDS: i32 = 40;
/// How often node conditions are written although nothing changed.
pub const NODE_STATUS_PERIOD: Duration = Duration::from_secs(300);
/// First delay before a failed write of the Node object or the Lease is tried again.
pub const NODE_RETRY_BASE: Duration = Duration::from_millis(200);
/// Longest such delay; shorter than `LEASE_SECONDS` so that one outage does not outlast the lease by much.
pub const NODE_RETRY_CAP: Duration = Duration::from_secs(5);
/// How long a write of the Node may keep the Lease waiting, with `RUNTIME_ANSWER_TIMEOUT` for its images.
pub const NODE_WRITE_TIMEOUT: Duration = Duration::from_secs(15);

/// Bytes read from a log file at a time.
pub const LOG_READ_BYTES: usize = 64 * 1024;
/// Chunks of a log answer that wait for a slow reader before reading the file pauses.
pub const LOG_CHUNKS_QUEUED: usize = 16;
/// Rotated files of 10 MiB that a node keeps open for all followers together who want a whole log and are behind.
pub const LOG_FILES_KEPT: usize = 100;
/// A follower that has taken nothing for so long loses such files when one that goes on finds no room.
pub const LOG_STALL_PATIENCE: Duration = Duration::from_secs(30);
/// Least time between two looks for such files. No shim fills all files of a log in it.
pub const LOG_KEEP_PERIOD: Duration = Duration::from_millis(5);
/// A rejoined log line is passed on in pieces when it gets longer than this, bytes.
pub const LOG_LINE_BYTES: usize = 1024 * 1024;
/// A client must finish its TLS handshake with the logs server within this time.
pub const TLS_HANDSHAKE: Duration = Duration::from_secs(10);
/// Connections to the agent's server without an authorized request yet; for one more the oldest is closed.
pub const TLS_HANDSHAKES: usize = 2048;
/// Silence that ends the output of a program executed in a container once it has ended: one that it left behind may hold its streams open.
pub const EXEC_OUTPUT_GRACE: Duration = Duration::from_secs(1);
/// The same for all the rest of what a probe or a hook has printed. Well within a probe's shortest timeout.
pub const HANDLER_OUTPUT_GRACE: Duration = Duration::from_millis(200);
/// How long a probe that has failed waits to hear that its container was just ending, each of two times.
pub const PROBED_END_PATIENCE: Duration = Duration::from_millis(100);
/// Bytes read from a program or a forwarded connection at a time.
pub const STREAM_READ_BYTES: usize = 32 * 1024;
/// How long a program has for reading the input of a client that has left.
pub const LEFT_INPUT_PATIENCE: Duration = Duration::from_secs(600);
/// Forwarded connections of all clients; one stream can carry a thousand, and each takes a file descriptor.
pub const FORWARDED_CONNECTIONS: usize = 4096;
/// How long a forwarded connection stays open for the client's part when the Pod has closed its own.
pub const PORT_LINGER: Duration = Duration::from_secs(1);
/// How long a worker waits for the watch to show the end that it has written. After that it goes on with a copy of the Pod of its own.
pub const END_SHOWN_PATIENCE: Duration = Duration::from_millis(200);
/// Files of a Pod's only volume that are written on the threads which everybody needs.
pub const QUICK_FILES: usize = 4;
/// Bytes of each of these.
pub const QUICK_FILE_BYTES: usize = 16 << 10;
/// Token volumes of Pods that are over, which wait for a next Pod; of more the oldest is removed.
pub const SPARE_VOLUMES: usize = 64;
/// One that nobody has asked for between two of these moments is removed.
pub const SPARE_VOLUME_INTERVAL: Duration = Duration::from_millis(500);
