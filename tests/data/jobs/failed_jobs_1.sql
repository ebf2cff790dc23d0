CREATE TABLE peercore_failed_jobs (
        mesh text, id text, number bigint NOT NULL, kept_from float8 NOT NULL, size bigint NOT NULL,
        is_restored bool NOT NULL, is_reused bool NOT NULL, kind text NOT NULL, owner text NOT NULL,
        batch bigint NOT NULL, submitted_at float8 NOT NULL, settled_at float8, status text NOT NULL,
        attempt bigint NOT NULL, worker text, progress float8, inputs text, state BLOB NOT NULL, outcome BLOB,
        extra BLOB, spec BLOB NOT NULL, PRIMARY KEY (id, mesh));
INSERT INTO peercore_failed_jobs VALUES
        ('6d657368', 'quote', 1, 1790000003, 5, 0, 0, 'Add', 'a', 1, 1790000000.25, 1790000001, 'done', 1, 'w', NULL,
        NULL, X'', X'33', NULL, X'73706563'),
        ('6d657368', 'bill', 2, 1790000003, 9, 0, 0, 'Add', 'a', 2, 1790000002, 1790000003, 'failed', 3, 'w', NULL,
        '{"quote": 1790000000.25}', X'', X'6572726f72', NULL, X'73706563');
