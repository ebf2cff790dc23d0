CREATE TABLE peercore_queue (version integer NOT NULL, server_started timestamptz NOT NULL);
INSERT INTO peercore_queue VALUES (1, pg_postmaster_start_time());

CREATE TABLE peercore_messages (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    message_id text COLLATE "C" NOT NULL UNIQUE,
    sender_id text NOT NULL,
    recipient_id text COLLATE "C" NOT NULL,
    message_type text NOT NULL,
    payload text NOT NULL,
    priority float8 NOT NULL,
    priority_tie bytea NOT NULL,
    created_at timestamptz,
    expires_at timestamptz,
    status text COLLATE "C" NOT NULL DEFAULT 'pending',
    retry_count bigint NOT NULL DEFAULT 0,
    max_retries float8 NOT NULL,
    next_retry_at timestamptz,
    delivered_at timestamptz,
    error_message bytea,
    failed_at timestamptz,
    lease_owner text,
    lease_until timestamptz,
    originals text
) WITH (autovacuum_vacuum_scale_factor = 0.02);
CREATE INDEX peercore_pending ON peercore_messages (recipient_id, priority, priority_tie, created_at NULLS FIRST, id)
    WHERE status = 'pending';
CREATE INDEX peercore_leased ON peercore_messages (recipient_id) WHERE lease_until IS NOT NULL;
CREATE INDEX peercore_retries ON peercore_messages (next_retry_at)
    WHERE status = 'pending' AND next_retry_at IS NOT NULL;
CREATE INDEX peercore_expiry ON peercore_messages (expires_at) WHERE status = 'pending' AND expires_at IS NOT NULL;
CREATE INDEX peercore_ended ON peercore_messages (status, coalesce(delivered_at, failed_at, created_at))
    WHERE status <> 'pending';

CREATE TABLE peercore_attempts (
    message bigint REFERENCES peercore_messages ON DELETE CASCADE,
    id bigint GENERATED ALWAYS AS IDENTITY,
    attempted_at timestamptz NOT NULL,
    error_message bytea NOT NULL,
    PRIMARY KEY (message, id)
);

CREATE TABLE peercore_peers (
    peer_id text COLLATE "C" PRIMARY KEY,
    status text NOT NULL,
    last_seen timestamptz NOT NULL
);

INSERT INTO peercore_messages OVERRIDING SYSTEM VALUE VALUES (2, 'second', 'alice', 'b�b                                                                                                                                                                                                                                                            e763edeea5ff717131dc4168f4694c1a6cc618b61aa9048c82eca681e8f9ab09', 'note', '{}', 'NaN', '\x68696768', '2027-01-15 08:00:00+00', '2141-02-13 00:00:00+00', 'pending', 0, 5, NULL, NULL, NULL, NULL, NULL, NULL, '{"recipient_id": "b\u0000b", "priority": "high"}');
INSERT INTO peercore_messages OVERRIDING SYSTEM VALUE VALUES (1, 'first', 'alice', 'b�b                                                                                                                                                                                                                                                            e763edeea5ff717131dc4168f4694c1a6cc618b61aa9048c82eca681e8f9ab09', 'note', '{"z": 1180591620717411303424, "a": "\u0000"}', 5, '\x', '2027-01-15 08:00:00+00', '2141-02-13 00:00:00+00', 'pending', 1, 5, '2027-01-15 08:00:01.086048+00', NULL, NULL, NULL, NULL, NULL, '{"recipient_id": "b\u0000b"}');
INSERT INTO peercore_attempts OVERRIDING SYSTEM VALUE VALUES (1, 1, '2027-01-15 08:00:00+00', '\x62757379');
INSERT INTO peercore_peers VALUES ('carol', 'offline', '2027-01-15 08:00:00+00');
SELECT setval('peercore_attempts_id_seq', 1, true);
SELECT setval('peercore_messages_id_seq', 2, true);
