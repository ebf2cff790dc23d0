CREATE TABLE peercore_schedules (
        mesh text, id text, kind text NOT NULL, timing text NOT NULL, due_ms bigint NOT NULL, next_ms bigint NOT NULL,
        job text, job_ms bigint, job_digest text, revision bigint NOT NULL, PRIMARY KEY (mesh, id));
INSERT INTO peercore_schedules VALUES
        ('6d657368', 'cleanup', 'Cleanup', 'every 300 s', 1800000300000, 1800000600000, 'cleanup@2027-01-15T08:00:00Z',
        1800000000000, 'abababababababababababababababababababababababababababababababab', 7);
