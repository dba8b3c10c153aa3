// The JSON that the gateway (crates/dashboard) serves under /ui/api. Times are RFC 3339 strings,
// and optional fields are omitted rather than null.
//
// JOB stands for /namespaces/NAMESPACE/jobs/REF, where REF is a Job's name or UID.

/** The body of any response with an error status. 401 means that the browser is not signed in. */
export interface ErrorBody {
  /** A Kubernetes status reason, or `Unreachable` (502) if the API server does not respond. */
  reason: string;
  message: string;
  causes?: { field?: string; line?: number; message: string }[];
}

/** GET /session */
export interface Session {
  /** `history` has no server and is read-only. `run` ends with its `piecework run`. */
  mode: "server" | "history" | "run";
  server: string;
  user: string;
  version: string;
  defaultNamespace: string;
  /** Only the default one if the user cannot list namespaces. */
  namespaces: string[];
}

export type JobAction = "suspend" | "resume" | "scale" | "rerun" | "cancel" | "delete";

/** GET /namespaces/NAMESPACE/permissions */
export type Permissions = Record<JobAction | "submit" | "trigger" | "suspendCronJob", boolean>;

export type JobState =
  "Suspended" | "Waiting" | "Running" | "Complete" | "Failed" | "Cancelled" | "Interrupted";

export interface JobRow {
  namespace: string;
  name: string;
  uid: string;
  state: JobState;
  /** The Job exists only in the history. */
  archived: boolean;
  cronJob?: string;
  createdAt: string;
  startedAt?: string;
  finishedAt?: string;
  completions?: number;
  parallelism?: number;
  succeeded: number;
  /** Failed indexes if the Job tracks them, otherwise failed attempts. */
  failed: number;
  active: number;
  /** Finished items per second. */
  rate?: number;
  etaSeconds?: number;
}

/** GET /jobs?namespace=&search=&state=&archived=true|false&limit= (newest first) */
export interface JobList {
  jobs: JobRow[];
  /** Matches by state, before the `state` filter and the limit. */
  counts: Partial<Record<JobState, number>>;
  hasMore: boolean;
  warnings: string[];
}

export interface FailureSummary {
  reason: string;
  exitCode?: number;
  message: string;
  attempts: number;
  itemCount: number;
  items: { index: number; input?: string }[];
  pod: string;
  lastLines: string[];
}

/** The output of `piecework why -o json`. */
export interface Explanation {
  state: JobState;
  summary: string;
  causes: { reason: string; message: string }[];
  failures: FailureSummary[];
  nextRetry?: string;
  notes: string[];
  commands: string[];
}

/**
 * Sets of item indexes, such as `0-9,17,20-80:10`, where `:10` is a step. Items in no other set
 * than `all` have not started.
 */
export type IndexSets = Record<"all" | "succeeded" | "failed" | "running" | "retrying", string>;

/** GET JOB. Its cost does not depend on the number of Pods. */
export interface JobDetail {
  job: JobRow;
  explanation: Explanation;
  /** Only for Indexed Jobs. */
  indexes?: IndexSets;
  /** The actions that suit the Job's state, regardless of permissions. */
  actions: JobAction[];
  related: {
    relation: "after-success" | "after-failure" | "after-any" | "rerun-of" | "rerun";
    name: string;
    uid?: string;
    state?: JobState;
  }[];
  events: {
    type: string;
    reason: string;
    object: string;
    message: string;
    count: number;
    time: string;
  }[];
  /** YAML. */
  manifest: string;
  warnings: string[];
}

export interface Distribution {
  count: number;
  p50: number;
  p95: number;
  max: number;
  /** Adjacent, in ascending order. */
  buckets: { from: number; to: number; count: number }[];
}

/** GET JOB/statistics: the finished attempts of each main container. */
export interface JobStatistics {
  containers: {
    name: string;
    durationSeconds?: Distribution;
    /** CPU time divided by duration. */
    cpuCores?: Distribution;
    peakMemoryBytes?: Distribution;
    requests: Partial<Resources>;
    limits: Partial<Resources>;
  }[];
  warnings: string[];
}

export interface Attempt {
  id: string;
  index?: number;
  input?: string;
  pod: string;
  container: string;
  restart: number;
  node?: string;
  state: "Waiting" | "Running" | "Succeeded" | "Failed" | "Stopped";
  reason?: string;
  exitCode?: number;
  cpuSeconds?: number;
  peakMemoryBytes?: number;
  /** In order. The last one has no end while it lasts. */
  phases: {
    phase: "back-off" | "queued" | "pulling" | "starting" | "running";
    start: string;
    end?: string;
  }[];
}

/** GET JOB/attempts?index=&pod=&failed=true&limit= (live and archived, newest first) */
export interface AttemptList {
  attempts: Attempt[];
  hasMore: boolean;
  warnings: string[];
}

// GET JOB/log?attempt=ID&pod=&follow=true&tailLines= streams plain text. An `X-Log-Notice` header
// says what is missing. `pod` is the attempt's Pod, which is needed to find it in a large Job. The
// log of a waiting attempt is empty and ends at once.

/** GET /cronjobs?namespace= */
export interface CronJobList {
  cronJobs: {
    namespace: string;
    name: string;
    schedule: string;
    /** An IANA name. */
    timeZone: string;
    suspended: boolean;
    concurrencyPolicy: string;
    nextRuns: string[];
    /** Newest first, including archived ones. */
    recentJobs: JobRow[];
  }[];
  warnings: string[];
}

export interface Resources {
  cpuCores: number;
  memoryBytes: number;
  /** Counts by resource name, such as `nvidia.com/gpu`. */
  devices?: Record<string, number>;
}

/** GET /nodes */
export interface NodeList {
  nodes: {
    name: string;
    ready: boolean;
    /** Such as `Cordoned` or `DiskPressure`. */
    problems: string[];
    pods: number;
    allocatable: Resources;
    allocated: Resources;
    used?: Resources;
  }[];
  /** Unscheduled Pods, grouped by owner. */
  waiting: {
    namespace: string;
    kind: string;
    name: string;
    pods: number;
    requests: Resources;
    message: string;
  }[];
  warnings: string[];
}

/** GET /queue?namespace= */
export interface Queue {
  namespaces: NamespaceUsage[];
  waiting: WaitingJob[];
  omittedJobs: number;
  devices: DeviceUsage[];
  /** What could not be read. The affected values are null. */
  notes: string[];
}

export interface NamespaceUsage {
  name: string;
  weight: number | null;
  /** The fraction of `dominantResource` that the namespace holds, before weighting. */
  share: number | null;
  dominantResource: string | null;
  runningJobs: number;
  waitingJobs: number;
  runningPods: number;
  waitingPods: number;
}

export interface WaitingJob {
  namespace: string;
  name: string;
  created: string | null;
  runningPods: number;
  waitingPods: number;
  /** Completes "waits for". */
  message: string;
}

export interface DeviceUsage {
  node: string;
  resource: string;
  total: number | null;
  used: number;
  /** `devices` has CDI names, once the node has reported them. */
  holders: { namespace: string; kind: string; name: string; count: number; devices: string[] }[];
}

/**
 * The result of a POST to:
 * - JOB/suspend, JOB/resume, JOB/cancel, JOB/delete
 * - JOB/scale with `{parallelism}`
 * - JOB/rerun with `{failedOnly, memory?}`
 * - /namespaces/NAMESPACE/submit with `{manifest, dryRun}`
 * - /namespaces/NAMESPACE/cronjobs/NAME/trigger, /suspend and /resume
 */
export interface ActionResult {
  message: string;
  created: { namespace: string; name: string }[];
  warnings: string[];
}

/** POST /manifest */
export type QuickJob = Record<"name" | "image" | "command" | "count" | "parallelism", string>;
