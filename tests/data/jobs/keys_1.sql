CREATE TABLE peercore_job_keys (
        mesh text, key text, is_waiting bool, place float8, job text,
        PRIMARY KEY (key, mesh, is_waiting, place, job), UNIQUE (job, mesh));
INSERT INTO peercore_job_keys VALUES
        ('6d657368', 'chat-7', true, 1, 'repeated'),
        ('6d657368', 'chat-7', false, 2, 'holder'),
        ('6d657368', 'chat-7', true, 3, 'next');
