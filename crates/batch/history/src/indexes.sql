-- Indexes that an existing archive may lack. Queries must work without them.
CREATE INDEX IF NOT EXISTS attempts_by_end ON attempts (job, finished);
CREATE INDEX IF NOT EXISTS failed_attempts_by_end ON attempts (job, finished) WHERE failed = 1;
CREATE INDEX IF NOT EXISTS attempts_by_pod ON attempts (pod);
CREATE INDEX IF NOT EXISTS reruns ON jobs (rerun_of, created, recorded) WHERE rerun_of IS NOT NULL;
CREATE INDEX IF NOT EXISTS namespace_jobs_by_age ON jobs (namespace, created, recorded);
-- Queries must repeat this expression. Without its guard, one undecodable row would fail it.
CREATE INDEX IF NOT EXISTS scheduled_runs
    ON jobs (iif(json_valid(snapshot), snapshot ->> '$.record.cronJob', NULL), created, recorded);
