CREATE INDEX CONCURRENTLY peercore_due ON peercore_messages
    (recipient_id, priority, priority_tie, next_retry_at NULLS FIRST, created_at NULLS FIRST, id)
    WHERE status || '.' = 'pending.';
