CREATE TABLE peercore_scheduled (
    id bigint NOT NULL,
    message_id text COLLATE "C" PRIMARY KEY,
    sender_id text NOT NULL,
    recipient_id text COLLATE "C" NOT NULL,
    message_type text NOT NULL,
    payload text NOT NULL,
    priority float8 NOT NULL,
    priority_tie bytea NOT NULL,
    max_retries float8 NOT NULL,
    originals text,
    created_at timestamptz,
    expires_at timestamptz,
    due_at timestamptz NOT NULL
) WITH (autovacuum_vacuum_scale_factor = 0.02);
CREATE INDEX peercore_scheduled_id ON peercore_scheduled (id);
CREATE INDEX peercore_scheduled_due ON peercore_scheduled (due_at, id);
CREATE INDEX peercore_scheduled_recipient ON peercore_scheduled (recipient_id, due_at, id);
