CREATE OR REPLACE FUNCTION peercore_claim_2(
    _at timestamptz,
    _ids text[],
    _owners jsonb,
    _queue integer,
    _with_expired boolean,
    _owner text,
    _lease_s float8,
    _in_order boolean,
    _names text[],
    _after text,
    _recipients bigint,
    _excluded text[],
    _per_recipient bigint,
    _max_bytes bigint,
    _due_names text[],
    _due_by timestamptz[],
    _resumed text[],
    _last_ids bigint[],
    _period_snapshot pg_snapshot
) RETURNS TABLE (
    -- The rows after the first are the leased messages.
    message_id text, sender_id text, recipient_id text, message_type text, payload text, priority float8,
    created_at timestamptz, expires_at timestamptz, retry_count bigint, max_retries float8, next_retry_at timestamptz,
    originals text, id bigint, position_in_claim bigint,
    -- The first row has these. only_recorded is NULL if all were recorded, and snapshot is NULL if one was given.
    server_time timestamptz, only_recorded text[], is_plain boolean, next_due timestamptz, scan_end text,
    snapshot pg_snapshot, lacks_index boolean
) LANGUAGE plpgsql SECURITY INVOKER AS $function$
#variable_conflict use_column
DECLARE
    _now CONSTANT timestamptz := coalesce(_at, clock_timestamp());
    _live_after CONSTANT timestamptz := CASE WHEN _with_expired THEN '-infinity' ELSE _now END;
    _just_online CONSTANT text[] := '{}';
    _by_due_time boolean := false;
    _first_scheduled timestamptz;
    _is_contended boolean;
    _spots tid[];
BEGIN
    server_time := clock_timestamp();
    IF _ids <> '{}' THEN
        WITH recorded AS (
            UPDATE peercore_messages SET status = 'delivered', lease_owner = NULL, lease_until = NULL,
                error_message = CASE WHEN status <> 'pending' THEN error_message END,
                delivered_at = coalesce(_at, statement_timestamp())
            WHERE message_id = ANY(_ids) AND (lease_owner = _owners ->> message_id
                OR lease_owner IN ((_owners ->> message_id) || '/suspect', (_owners ->> message_id) || '/alone'))
            RETURNING message_id)
        SELECT CASE WHEN count(*) < cardinality(_ids) THEN coalesce(array_agg(message_id), '{}') END
        FROM recorded INTO only_recorded;
        IF only_recorded IS NOT NULL THEN
            _resumed := '{}';
        END IF;
    END IF;

    SELECT (SELECT due_at FROM peercore_scheduled ORDER BY due_at LIMIT 1), (
        SELECT next_retry_at FROM peercore_messages
            WHERE status = 'pending' AND next_retry_at > _now ORDER BY next_retry_at LIMIT 1)
    INTO _first_scheduled, next_due;
    is_plain := (_first_scheduled <= _now) IS NOT TRUE AND current_setting('transaction_read_only') = 'off';
    IF is_plain AND next_due IS NOT NULL AND _names = '{}' AND _after = '' THEN
        is_plain := (SELECT next_retry_at FROM peercore_messages
            WHERE status = 'pending' AND next_retry_at > _now + interval '600 s' ORDER BY next_retry_at LIMIT 1) IS NULL;
    END IF;
    IF NOT is_plain THEN
        RETURN NEXT;
        RETURN;
    END IF;

    IF NOT _in_order AND (next_due IS NOT NULL OR _due_names <> '{}') THEN
        _by_due_time := (SELECT indisvalid FROM pg_index
            WHERE indexrelid = to_regclass('peercore_due') AND indrelid = 'peercore_messages'::regclass) IS TRUE;
        IF NOT _by_due_time THEN
            lacks_index := (SELECT true FROM peercore_messages WHERE status = 'pending' AND next_retry_at > _now
                ORDER BY next_retry_at OFFSET 99 LIMIT 1) IS TRUE;
        END IF;
    END IF;

    IF _names <> '{}' THEN
        SELECT array_agg(recipient) FILTER (WHERE is_locked), bool_or(NOT is_locked) FROM (
            SELECT name, CASE WHEN _in_order THEN pg_try_advisory_xact_lock(_queue, hashtext(name))
                ELSE pg_try_advisory_xact_lock_shared(_queue, hashtext(name)) END
            FROM unnest(_names) name) tried(recipient, is_locked)
        INTO _names, _is_contended;
    ELSE
        WITH RECURSIVE scan(recipient, looked_at, served, is_locked) AS (
            SELECT _after COLLATE "C", 0, 0, NULL::bool
            UNION ALL
            SELECT name, looked_at + 1, served + (got IS TRUE)::int, got
            FROM scan, LATERAL (
                SELECT recipient_id, (next_retry_at IS NULL OR next_retry_at <= _now),
                    (expires_at IS NULL OR expires_at > _live_after) AND (lease_until IS NULL OR lease_until <= _now)
                FROM peercore_messages WHERE status = 'pending' AND recipient_id > recipient
                ORDER BY recipient_id, priority, priority_tie, created_at NULLS FIRST, id LIMIT 1
            ) head(name, is_due, is_available), LATERAL (SELECT CASE
                WHEN _in_order AND is_available AND NOT is_due OR name = ANY(_excluded) THEN NULL
                WHEN (SELECT true FROM peercore_peers WHERE peer_id = name AND status = 'offline') IS NULL
                    AND (NOT _in_order OR (SELECT true FROM peercore_messages
                        WHERE recipient_id = name AND lease_until > _now LIMIT 1) IS NULL)
                    AND (is_available AND is_due OR CASE WHEN _by_due_time THEN EXISTS (
                        WITH RECURSIVE levels(level, tie, first_due) AS (
                            (SELECT priority, priority_tie, next_retry_at
                                FROM peercore_messages WHERE status || '.' = 'pending.' AND recipient_id = name
                                ORDER BY priority, priority_tie, next_retry_at NULLS FIRST LIMIT 1)
                            UNION ALL
                            SELECT following.* FROM levels, LATERAL (SELECT priority, priority_tie, next_retry_at
                                FROM peercore_messages WHERE status || '.' = 'pending.' AND recipient_id = name
                                AND (priority, priority_tie) > (level, tie)
                                ORDER BY priority, priority_tie, next_retry_at NULLS FIRST LIMIT 1) following)
                        SELECT oldest.* FROM levels, LATERAL (
                            SELECT * FROM (
                                SELECT created_at, id
                                FROM peercore_messages WHERE status || '.' = 'pending.' AND recipient_id = name
                                AND priority = level AND priority_tie = tie
                                AND next_retry_at IS NULL
                                AND (expires_at IS NULL OR expires_at > _live_after) AND (lease_until IS NULL OR lease_until <= _now)
                                ORDER BY next_retry_at NULLS FIRST, created_at NULLS FIRST, id LIMIT 1
                            ) kind
                            UNION ALL SELECT * FROM (
                                SELECT created_at, id
                                FROM peercore_messages WHERE status || '.' = 'pending.' AND recipient_id = name
                                AND priority = level AND priority_tie = tie
                                AND next_retry_at <= least(_now, _due_by[array_position(_due_names, name)])
                                AND (expires_at IS NULL OR expires_at > _live_after) AND (lease_until IS NULL OR lease_until <= _now)
                                ORDER BY next_retry_at NULLS FIRST, created_at NULLS FIRST, id LIMIT 1
                            ) kind
                            ORDER BY created_at NULLS FIRST, id LIMIT 1) oldest
                        WHERE first_due IS NULL OR first_due <= _now LIMIT 1
                    ) ELSE (SELECT (next_retry_at IS NULL OR next_retry_at <= _now)
                        FROM peercore_messages WHERE status = 'pending' AND recipient_id = name
                        AND (expires_at IS NULL OR expires_at > _live_after) AND (lease_until IS NULL OR lease_until <= _now)
                        AND (_in_order OR (next_retry_at IS NULL OR next_retry_at <= _now))
                        ORDER BY priority, priority_tie, created_at NULLS FIRST, id LIMIT 1) END)
                THEN CASE WHEN _in_order THEN pg_try_advisory_xact_lock(_queue, hashtext(name))
                    ELSE pg_try_advisory_xact_lock_shared(_queue, hashtext(name)) END
            END OFFSET 0) tried(got)
            WHERE looked_at < 1024 AND served < _recipients)
        SELECT array_agg(recipient) FILTER (WHERE is_locked), bool_or(NOT is_locked),
            CASE WHEN max(served) >= _recipients OR max(looked_at) >= 1024 THEN max(recipient) END
        FROM scan INTO _names, _is_contended, scan_end;
    END IF;
    next_due := least(next_due, _first_scheduled, CASE WHEN _is_contended THEN _now + interval '0.05 s' END);

    IF _names IS NOT NULL AND _period_snapshot IS NULL THEN
        snapshot := pg_current_snapshot();
    END IF;

    -- Each statement has a new snapshot, so these see the leases of whoever had the recipients before.
    IF _names IS NOT NULL AND _in_order THEN
        SELECT array_agg(ctid ORDER BY place, rank), bool_and(may_go IS TRUE AND lease_owner IS NULL) IS NOT FALSE
        FROM unnest(_names) WITH ORDINALITY wanted(name, place)
        CROSS JOIN LATERAL (SELECT coalesce((
                SELECT (SELECT CASE WHEN count(*) = _per_recipient AND min(age(writer)) > age(coalesce((SELECT running FROM pg_snapshot_xip(_period_snapshot) running
                        WHERE pg_visible_in_snapshot(running, pg_current_snapshot()) ORDER BY running LIMIT 1
                    ), pg_snapshot_xmax(_period_snapshot))::xid)
                    THEN array_agg(id) END FROM (
                    SELECT * FROM (
                        SELECT *, sum(size) OVER so_far - size AS bytes_before, bool_and(may_go) OVER so_far AS all_may_go FROM (
                            SELECT created_at, id, xmin AS writer, ctid AS spot, lease_owner, octet_length(payload) AS size,
                                (next_retry_at IS NULL OR next_retry_at <= _now) OR name = ANY(_just_online) AS may_go
                            FROM peercore_messages WHERE status = 'pending' AND recipient_id = name
                            AND (expires_at IS NULL OR expires_at > _live_after) AND (lease_until IS NULL OR lease_until <= _now)
                            AND priority = last.priority AND priority_tie = '' AND (created_at, id) > (last.created_at, last.id)
                            AND (_in_order OR next_retry_at IS NULL OR name = ANY(_just_online)
                                OR next_retry_at <= least(_now, _due_by[array_position(_due_names, name)]))
                            ORDER BY priority, priority_tie, created_at NULLS FIRST, id LIMIT _per_recipient
                        ) first WINDOW so_far AS (ROWS UNBOUNDED PRECEDING)
                    ) summed WHERE bytes_before < _max_bytes AND all_may_go) batch)
                FROM peercore_messages last WHERE id = _last_ids[array_position(_resumed, name)] AND priority_tie = ''
                AND (SELECT true FROM peercore_messages WHERE status = 'pending' AND recipient_id = name
                    AND priority < last.priority ORDER BY priority LIMIT 1) IS NULL
            ), ARRAY(SELECT id FROM (
                SELECT * FROM (
                    SELECT *, sum(size) OVER so_far - size AS bytes_before, bool_and(may_go) OVER so_far AS all_may_go FROM (
                        SELECT created_at, id, xmin AS writer, ctid AS spot, lease_owner, octet_length(payload) AS size,
                            (next_retry_at IS NULL OR next_retry_at <= _now) OR name = ANY(_just_online) AS may_go
                        FROM peercore_messages WHERE status = 'pending' AND recipient_id = name
                        AND (expires_at IS NULL OR expires_at > _live_after) AND (lease_until IS NULL OR lease_until <= _now)
                        AND (_in_order OR next_retry_at IS NULL OR name = ANY(_just_online)
                            OR next_retry_at <= least(_now, _due_by[array_position(_due_names, name)]))
                        ORDER BY priority, priority_tie, created_at NULLS FIRST, id LIMIT _per_recipient
                    ) first WINDOW so_far AS (ROWS UNBOUNDED PRECEDING)
                ) summed WHERE bytes_before < _max_bytes AND all_may_go) batch))
            WHERE ((SELECT true FROM peercore_peers WHERE peer_id = name AND status = 'offline') IS NULL
                OR name = ANY(_just_online))
            AND (NOT _in_order OR (SELECT true FROM peercore_messages
                WHERE recipient_id = name AND lease_until > _now LIMIT 1) IS NULL)) chosen(items)
        CROSS JOIN unnest(items) WITH ORDINALITY each(item, rank)
        LEFT JOIN LATERAL (
            SELECT ctid, lease_owner, (next_retry_at IS NULL OR next_retry_at <= _now) OR name = ANY(_just_online) AS may_go
            FROM peercore_messages WHERE id = item AND status || '' = 'pending'
            AND (expires_at IS NULL OR expires_at > _live_after) AND (lease_until IS NULL OR lease_until <= _now)
            FOR UPDATE SKIP LOCKED) locked ON true
        INTO _spots, is_plain;
    ELSIF _names IS NOT NULL AND _by_due_time THEN
        SELECT array_agg(item ORDER BY place, rank), count(item) = count(*)
        FROM unnest(_names) WITH ORDINALITY wanted(name, place)
        CROSS JOIN LATERAL (SELECT coalesce((
                SELECT (SELECT CASE WHEN count(*) = _per_recipient AND min(age(writer)) > age(coalesce((SELECT running FROM pg_snapshot_xip(_period_snapshot) running
                        WHERE pg_visible_in_snapshot(running, pg_current_snapshot()) ORDER BY running LIMIT 1
                    ), pg_snapshot_xmax(_period_snapshot))::xid)
                    THEN array_agg(CASE WHEN lease_owner IS NULL THEN spot END) END FROM (
                    SELECT * FROM (
                        SELECT *, sum(size) OVER so_far - size AS bytes_before, bool_and(may_go) OVER so_far AS all_may_go FROM (
                            SELECT created_at, id, xmin AS writer, ctid AS spot, lease_owner, octet_length(payload) AS size,
                                (next_retry_at IS NULL OR next_retry_at <= _now) OR name = ANY(_just_online) AS may_go
                            FROM peercore_messages WHERE status = 'pending' AND recipient_id = name
                            AND (expires_at IS NULL OR expires_at > _live_after) AND (lease_until IS NULL OR lease_until <= _now)
                            AND priority = last.priority AND priority_tie = '' AND (created_at, id) > (last.created_at, last.id)
                            AND (_in_order OR next_retry_at IS NULL OR name = ANY(_just_online)
                                OR next_retry_at <= least(_now, _due_by[array_position(_due_names, name)]))
                            ORDER BY priority, priority_tie, created_at NULLS FIRST, id LIMIT _per_recipient FOR UPDATE SKIP LOCKED
                        ) first WINDOW so_far AS (ROWS UNBOUNDED PRECEDING)
                    ) summed WHERE bytes_before < _max_bytes AND all_may_go) batch)
                FROM peercore_messages last WHERE id = _last_ids[array_position(_resumed, name)] AND priority_tie = ''
                AND (SELECT true FROM peercore_messages WHERE status = 'pending' AND recipient_id = name
                    AND priority < last.priority ORDER BY priority LIMIT 1) IS NULL
            ), ARRAY(SELECT CASE WHEN lease_owner IS NULL THEN spot END FROM (
                SELECT * FROM (
                    SELECT *, sum(size) OVER so_far - size AS bytes_before, bool_and(may_go) OVER so_far AS all_may_go FROM (
                        WITH RECURSIVE levels(level, tie, first_due) AS (
                            (SELECT priority, priority_tie, next_retry_at
                                FROM peercore_messages WHERE status || '.' = 'pending.' AND recipient_id = name
                                ORDER BY priority, priority_tie, next_retry_at NULLS FIRST LIMIT 1)
                            UNION ALL
                            SELECT following.* FROM levels, LATERAL (SELECT priority, priority_tie, next_retry_at
                                FROM peercore_messages WHERE status || '.' = 'pending.' AND recipient_id = name
                                AND (priority, priority_tie) > (level, tie)
                                ORDER BY priority, priority_tie, next_retry_at NULLS FIRST LIMIT 1) following)
                        SELECT oldest.* FROM levels, LATERAL (
                            SELECT * FROM (
                                SELECT created_at, id, xmin AS writer, ctid AS spot, lease_owner, octet_length(payload) AS size,
                                    (next_retry_at IS NULL OR next_retry_at <= _now) OR name = ANY(_just_online) AS may_go
                                FROM peercore_messages WHERE status || '.' = 'pending.' AND recipient_id = name
                                AND priority = level AND priority_tie = tie
                                AND next_retry_at IS NULL
                                AND (expires_at IS NULL OR expires_at > _live_after) AND (lease_until IS NULL OR lease_until <= _now)
                                ORDER BY next_retry_at NULLS FIRST, created_at NULLS FIRST, id LIMIT _per_recipient
                             FOR UPDATE SKIP LOCKED) kind
                            UNION ALL SELECT * FROM (
                                SELECT created_at, id, xmin AS writer, ctid AS spot, lease_owner, octet_length(payload) AS size,
                                    (next_retry_at IS NULL OR next_retry_at <= _now) OR name = ANY(_just_online) AS may_go
                                FROM peercore_messages WHERE status || '.' = 'pending.' AND recipient_id = name
                                AND priority = level AND priority_tie = tie
                                AND next_retry_at <= least(_now, _due_by[array_position(_due_names, name)])
                                AND (expires_at IS NULL OR expires_at > _live_after) AND (lease_until IS NULL OR lease_until <= _now)
                                ORDER BY next_retry_at NULLS FIRST, created_at NULLS FIRST, id LIMIT _per_recipient
                             FOR UPDATE SKIP LOCKED) kind
                            ORDER BY created_at NULLS FIRST, id LIMIT _per_recipient) oldest
                        WHERE first_due IS NULL OR first_due <= _now LIMIT _per_recipient
                    ) first WINDOW so_far AS (ROWS UNBOUNDED PRECEDING)
                ) summed WHERE bytes_before < _max_bytes AND all_may_go) batch))
            WHERE ((SELECT true FROM peercore_peers WHERE peer_id = name AND status = 'offline') IS NULL
                OR name = ANY(_just_online))
            AND (NOT _in_order OR (SELECT true FROM peercore_messages
                WHERE recipient_id = name AND lease_until > _now LIMIT 1) IS NULL)) chosen(items)
        CROSS JOIN unnest(items) WITH ORDINALITY each(item, rank)
        INTO _spots, is_plain;
    ELSIF _names IS NOT NULL THEN
        SELECT array_agg(item ORDER BY place, rank), count(item) = count(*)
        FROM unnest(_names) WITH ORDINALITY wanted(name, place)
        CROSS JOIN LATERAL (SELECT coalesce((
                SELECT (SELECT CASE WHEN count(*) = _per_recipient AND min(age(writer)) > age(coalesce((SELECT running FROM pg_snapshot_xip(_period_snapshot) running
                        WHERE pg_visible_in_snapshot(running, pg_current_snapshot()) ORDER BY running LIMIT 1
                    ), pg_snapshot_xmax(_period_snapshot))::xid)
                    THEN array_agg(CASE WHEN lease_owner IS NULL THEN spot END) END FROM (
                    SELECT * FROM (
                        SELECT *, sum(size) OVER so_far - size AS bytes_before, bool_and(may_go) OVER so_far AS all_may_go FROM (
                            SELECT created_at, id, xmin AS writer, ctid AS spot, lease_owner, octet_length(payload) AS size,
                                (next_retry_at IS NULL OR next_retry_at <= _now) OR name = ANY(_just_online) AS may_go
                            FROM peercore_messages WHERE status = 'pending' AND recipient_id = name
                            AND (expires_at IS NULL OR expires_at > _live_after) AND (lease_until IS NULL OR lease_until <= _now)
                            AND priority = last.priority AND priority_tie = '' AND (created_at, id) > (last.created_at, last.id)
                            AND (_in_order OR next_retry_at IS NULL OR name = ANY(_just_online)
                                OR next_retry_at <= least(_now, _due_by[array_position(_due_names, name)]))
                            ORDER BY priority, priority_tie, created_at NULLS FIRST, id LIMIT _per_recipient FOR UPDATE SKIP LOCKED
                        ) first WINDOW so_far AS (ROWS UNBOUNDED PRECEDING)
                    ) summed WHERE bytes_before < _max_bytes AND all_may_go) batch)
                FROM peercore_messages last WHERE id = _last_ids[array_position(_resumed, name)] AND priority_tie = ''
                AND (SELECT true FROM peercore_messages WHERE status = 'pending' AND recipient_id = name
                    AND priority < last.priority ORDER BY priority LIMIT 1) IS NULL
            ), ARRAY(SELECT CASE WHEN lease_owner IS NULL THEN spot END FROM (
                SELECT * FROM (
                    SELECT *, sum(size) OVER so_far - size AS bytes_before, bool_and(may_go) OVER so_far AS all_may_go FROM (
                        SELECT created_at, id, xmin AS writer, ctid AS spot, lease_owner, octet_length(payload) AS size,
                            (next_retry_at IS NULL OR next_retry_at <= _now) OR name = ANY(_just_online) AS may_go
                        FROM peercore_messages WHERE status = 'pending' AND recipient_id = name
                        AND (expires_at IS NULL OR expires_at > _live_after) AND (lease_until IS NULL OR lease_until <= _now)
                        AND (_in_order OR next_retry_at IS NULL OR name = ANY(_just_online)
                            OR next_retry_at <= least(_now, _due_by[array_position(_due_names, name)]))
                        ORDER BY priority, priority_tie, created_at NULLS FIRST, id LIMIT _per_recipient FOR UPDATE SKIP LOCKED
                    ) first WINDOW so_far AS (ROWS UNBOUNDED PRECEDING)
                ) summed WHERE bytes_before < _max_bytes AND all_may_go) batch))
            WHERE ((SELECT true FROM peercore_peers WHERE peer_id = name AND status = 'offline') IS NULL
                OR name = ANY(_just_online))
            AND (NOT _in_order OR (SELECT true FROM peercore_messages
                WHERE recipient_id = name AND lease_until > _now LIMIT 1) IS NULL)) chosen(items)
        CROSS JOIN unnest(items) WITH ORDINALITY each(item, rank)
        INTO _spots, is_plain;
    END IF;

    RETURN NEXT;
    IF is_plain AND _spots IS NOT NULL THEN
        RETURN QUERY UPDATE peercore_messages
        SET lease_owner = _owner, lease_until = _now + make_interval(secs => _lease_s)
        FROM unnest(_spots) WITH ORDINALITY each(spot, rank) WHERE ctid = spot
        RETURNING message_id COLLATE "default", sender_id, recipient_id COLLATE "default", message_type, payload,
            priority, created_at, expires_at, retry_count, max_retries, next_retry_at, originals, id, rank,
            NULL::timestamptz, NULL::text[], NULL::boolean, NULL::timestamptz, NULL::text, NULL::pg_snapshot,
            NULL::boolean;
    END IF;
END
$function$;
