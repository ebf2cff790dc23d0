CREATE TABLE peercore_jobs (
        number INTEGER PRIMARY KEY, mesh text NOT NULL, id text NOT NULL, kind text NOT NULL, owner text NOT NULL,
        batch bigint NOT NULL, submitted_at float8 NOT NULL, settled_at float8, request text, status text NOT NULL,
        attempt bigint NOT NULL, worker text, progress float8, state BLOB NOT NULL, outcome BLOB,
        spec BLOB NOT NULL, UNIQUE (id, mesh));
CREATE INDEX peercore_jobs_settled ON peercore_jobs (settled_at);
CREATE INDEX peercore_jobs_requests ON peercore_jobs (request) WHERE request IS NOT NULL;
CREATE TABLE peercore_job_inputs (mesh text, input text, job text, PRIMARY KEY (input, job, mesh));
PRAGMA user_version = 1;
INSERT INTO peercore_jobs (mesh, id, kind, owner, batch, submitted_at, settled_at, status, attempt, state, outcome, spec) VALUES
        ('6d657368', 'first', 'Add', 'a', 1, 1790000000, 1790000001, 'done', 1, X'', X'33', X'73706563'),
        ('6d657368', 'second', 'Add', 'a', 1, 1790000000, NULL, 'waiting', 0, X'7374617465', NULL, X'73706563');
INSERT INTO peercore_job_inputs VALUES ('6d657368', 'first', 'second');
