-- What PostgreSQL has in addition to the common schema.
CREATE TABLE settings (
    version INTEGER NOT NULL,
    limits TEXT NOT NULL,
    -- When something could last not be recorded.
    lost_at INTEGER,
    -- The end of the archive from which this one was copied.
    source_id TEXT NOT NULL DEFAULT '',
    source_seq INTEGER NOT NULL DEFAULT 0
);

-- Objects in the bucket that no output refers to: uploads in progress, and removed outputs.
CREATE TABLE loose_files (name TEXT PRIMARY KEY, expires timestamptz NOT NULL);

CREATE FUNCTION json_each(list text) RETURNS TABLE (value text) LANGUAGE sql IMMUTABLE
    AS 'SELECT json_array_elements_text(list::json)';

-- JSON functions reject the escape of a NUL anywhere in the document.
CREATE FUNCTION read_cron_job(snapshot text) RETURNS text LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    RETURN replace(snapshot, '\u0000', '\u0001')::json #>> '{record,cronJob}';
EXCEPTION WHEN data_exception THEN
    RETURN NULL;
END $$;
