-- `seq` columns hold positions in the change sequence. Times are microseconds since the epoch.
CREATE TABLE archive (
    id TEXT NOT NULL,
    seq INTEGER NOT NULL,
    -- The position of the last purge, until the database has been rebuilt.
    rebuild_after INTEGER
);

CREATE TABLE jobs (
    id INTEGER PRIMARY KEY AUTOINCREMENT,
    -- When the record was added, or its fence last advanced.
    seq INTEGER NOT NULL UNIQUE,
    uid TEXT NOT NULL UNIQUE,
    name TEXT NOT NULL,
    namespace TEXT NOT NULL,
    -- Exactly one of these two is set.
    namespace_uid TEXT,
    run TEXT,
    rerun_of TEXT,
    created INTEGER NOT NULL,
    recorded INTEGER NOT NULL,
    ended INTEGER,
    -- Set while the record is being deleted in batches.
    removed INTEGER NOT NULL DEFAULT 0,
    attempt_bytes INTEGER NOT NULL DEFAULT 0,
    snapshot TEXT NOT NULL
);
CREATE INDEX jobs_by_age ON jobs (created, recorded);
CREATE INDEX jobs_by_name ON jobs (name);
CREATE INDEX jobs_by_namespace ON jobs (namespace_uid);
CREATE INDEX active_jobs ON jobs (run) WHERE ended IS NULL;
CREATE INDEX removed_jobs ON jobs (removed) WHERE removed = 1;

CREATE TABLE manifests (job INTEGER PRIMARY KEY, data BLOB NOT NULL);

CREATE TABLE inputs (
    seq INTEGER PRIMARY KEY,
    job INTEGER NOT NULL,
    chunk INTEGER NOT NULL,
    data BLOB NOT NULL,
    UNIQUE (job, chunk)
);

CREATE TABLE attempts (
    seq INTEGER PRIMARY KEY,
    job INTEGER NOT NULL,
    id TEXT NOT NULL,
    -- -1 unless the Job is Indexed.
    item INTEGER NOT NULL,
    -- Equals `finished` if the process never started.
    started INTEGER NOT NULL,
    finished INTEGER NOT NULL,
    pod TEXT NOT NULL,
    container TEXT NOT NULL,
    failed INTEGER NOT NULL,
    from_agent INTEGER NOT NULL,
    attempt TEXT NOT NULL,
    UNIQUE (job, id)
);
CREATE INDEX attempts_in_order ON attempts (job, item, started);
CREATE INDEX failed_attempts ON attempts (job, item, started) WHERE failed = 1;

CREATE TABLE outputs (
    attempt INTEGER PRIMARY KEY,
    job INTEGER NOT NULL,
    failed INTEGER NOT NULL,
    size INTEGER NOT NULL,
    -- Exactly one of these two is set.
    file TEXT,
    data BLOB
);
CREATE INDEX outputs_in_drop_order ON outputs (job, failed, size DESC);
CREATE INDEX output_files ON outputs (file, size) WHERE file IS NOT NULL;

-- Hashes of attempt IDs, so that a repeated report is not counted twice.
CREATE TABLE dropped_attempts (job INTEGER, hash INTEGER, PRIMARY KEY (job, hash)) WITHOUT ROWID;

CREATE TABLE dropped_jobs (
    id INTEGER PRIMARY KEY,
    uid TEXT NOT NULL UNIQUE,
    name TEXT NOT NULL,
    namespace TEXT NOT NULL,
    namespace_uid TEXT
);
CREATE INDEX dropped_jobs_by_namespace ON dropped_jobs (namespace_uid);

-- The UIDs of purged Jobs and namespaces.
CREATE TABLE purges (seq INTEGER PRIMARY KEY, uid TEXT NOT NULL UNIQUE);
