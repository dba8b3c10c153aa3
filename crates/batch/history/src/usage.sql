-- An existing archive may lack these tables, and older versions ignore them.
CREATE TABLE IF NOT EXISTS usage (
    seq INTEGER PRIMARY KEY,
    -- The start of the hour, in seconds since the epoch.
    hour INTEGER NOT NULL,
    series TEXT NOT NULL,
    namespace TEXT NOT NULL,
    "user" TEXT NOT NULL,
    -- Always 0. Other rows come from earlier versions, and repeat what these add up to.
    copied INTEGER NOT NULL,
    -- How many charges `total` includes.
    charges INTEGER NOT NULL,
    total TEXT NOT NULL,
    UNIQUE (hour, series, namespace, "user", copied)
);

-- Hashes of the UIDs of the Pods that were charged last.
CREATE TABLE IF NOT EXISTS charged_pods (seq INTEGER PRIMARY KEY, hash INTEGER NOT NULL UNIQUE);
