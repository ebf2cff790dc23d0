CREATE TABLE peercore_jobs (
        number bigserial PRIMARY KEY, mesh text NOT NULL, id text NOT NULL, kind text NOT NULL, owner text NOT NULL,
        batch bigint NOT NULL, submitted_at float8 NOT NULL, settled_at float8, request text, status text NOT NULL,
        attempt bigint NOT NULL, worker text, progress float8, state bytea NOT NULL, outcome bytea,
        spec bytea NOT NULL, UNIQUE (id, mesh));
CREATE INDEX peercore_jobs_settled ON peercore_jobs (settled_at);
CREATE INDEX peercore_jobs_requests ON peercore_jobs (request) WHERE request IS NOT NULL;
CREATE TABLE peercore_job_inputs (mesh text, input text, job text, PRIMARY KEY (input, job, mesh));
CREATE TABLE peercore_job_store (version integer PRIMARY KEY, scope text NOT NULL);
CREATE TABLE peercore_job_owners (
        mesh text, owner text, heartbeat bigint NOT NULL, epoch bigint NOT NULL, PRIMARY KEY (mesh, owner));
INSERT INTO peercore_job_store VALUES (1, '5c5c5c5c5c5c5c5c5c5c5c5c5c5c5c5c');
INSERT INTO peercore_job_owners VALUES ('6d657368', 'a', 7, 1);
INSERT INTO peercore_jobs (mesh, id, kind, owner, batch, submitted_at, settled_at, status, attempt, state, outcome, spec) VALUES
        ('6d657368', 'first', 'Add', 'a', 1, 1790000000, 1790000001, 'done', 1, '\x', '\x33', '\x73706563'),
        ('6d657368', 'second', 'Add', 'a', 1, 1790000000, NULL, 'waiting', 0, '\x7374617465', NULL, '\x73706563');
INSERT INTO peercore_job_inputs VALUES ('6d657368', 'first', 'second');
