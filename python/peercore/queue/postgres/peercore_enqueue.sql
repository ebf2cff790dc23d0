CREATE OR REPLACE FUNCTION peercore_enqueue(
    sender_id text, recipient_id text, message_type text, payload json,
    priority float8 DEFAULT 5, ttl_hours float8 DEFAULT 72, max_retries float8 DEFAULT 5,
    message_id text DEFAULT NULL, delay float8 DEFAULT NULL
) RETURNS text LANGUAGE plpgsql SECURITY INVOKER SET search_path FROM CURRENT
-- A connection keeps the plans that it made while the tables were empty, and would scan them on every call.
SET enable_seqscan = off AS $function$
#variable_conflict use_column
DECLARE
    string_pattern CONSTANT text := $$"(?:[^"\\]|\\.)*"$$;
    token_pattern CONSTANT text := string_pattern || $$|[-+.\w]+|\S$$;
    -- Not the statement's start: a trigger may have waited for a transaction whose messages must go first.
    called_at CONSTANT timestamptz := clock_timestamp();
    body CONSTANT text := payload;
    new_id text := message_id;
    new_row bigint;
    new_place tid;
    due timestamptz;
    without_strings text;
    problem text;
    known record;
BEGIN
    -- NaN is greater than any number here, so the upper bounds reject it.
    problem := CASE
        WHEN num_nulls(sender_id, recipient_id, message_type, body, priority, ttl_hours, max_retries) > 0
            THEN 'only message_id and delay may be NULL'
        WHEN length(recipient_id) NOT BETWEEN 1 AND 255
            THEN 'recipient_id must have 1 to 255 characters, got ' || length(recipient_id)
        WHEN length(message_id) NOT BETWEEN 1 AND 255
            THEN 'message_id must have 1 to 255 characters, got ' || length(message_id)
        WHEN abs(priority) >= 2 ^ 53
            THEN 'priority must be between -2^53 and 2^53, got ' || priority
        WHEN max_retries = 'NaN'
            THEN 'max_retries must be a number, got NaN'
        WHEN delay NOT BETWEEN 0 AND 366 * 86400
            THEN 'delay must be between 0 seconds and a year (366 days), got ' || delay
        WHEN ttl_hours <= 0
            THEN 'ttl_hours must be positive, got ' || ttl_hours
        WHEN ttl_hours > (extract(epoch FROM '9999-12-31 UTC' - called_at) - coalesce(delay, 0)) / 3600
            THEN 'ttl_hours must not reach past the year 9999, got ' || ttl_hours
        WHEN octet_length(body) > 16777216
            THEN format('payload of %s bytes is larger than the 16777216 that the queue accepts', octet_length(body))
    END;

    -- PostgreSQL accepts some JSON that a worker cannot read. A short payload cannot be of that kind.
    IF problem IS NULL AND octet_length(body) > 1000 THEN
        without_strings := regexp_replace(body COLLATE "C", string_pattern, '', 'g');
        IF 500 < ANY (
            SELECT sum(CASE WHEN bracket IN ('[', '{') THEN 1 ELSE -1 END) OVER (ORDER BY place)
            FROM unnest(string_to_array(regexp_replace(without_strings, '[^][{}]+', '', 'g'), NULL))
                WITH ORDINALITY brackets(bracket, place)
        ) THEN
            problem := 'payload is nested deeper than 500';
        ELSIF strpos(translate(without_strings, '123456789', '000000000'), repeat('0', 4301)) > 0 THEN
            problem := 'payload has a number of more than 4300 digits';
        END IF;
    END IF;
    IF problem IS NOT NULL THEN
        RAISE invalid_parameter_value USING MESSAGE = problem;
    END IF;
    -- Workers read UTF-8. This raises for other bytes, which a database in SQL_ASCII would store.
    IF getdatabaseencoding() <> 'UTF8' THEN
        PERFORM convert_to(concat_ws(' ', sender_id, recipient_id, message_type, message_id, body), 'UTF8');
    END IF;

    -- A UUID4 that begins with the time, in ticks of 2^14 ns, so that new ids are neighbors in the index.
    IF new_id IS NULL THEN
        new_id := lpad(to_hex((extract(epoch FROM called_at) * 1e9)::bigint >> 14), 12, '0');
        new_id := left(new_id, 8) || '-' || right(new_id, 4) || right(gen_random_uuid()::text, 23);
    END IF;
    due := called_at + make_interval(secs => coalesce(delay, 0));

    -- Repeats if another transaction stores the same id meanwhile. A row that a policy hides ends as a conflict.
    FOR attempt IN 1..5 LOOP
        -- At SERIALIZABLE, a lookup conflicts with every transaction that inserts into the same page of the index.
        IF attempt > 1 OR current_setting('transaction_isolation') <> 'serializable' THEN
            SELECT sender_id, recipient_id, message_type, payload, priority, max_retries INTO known
                FROM peercore_messages WHERE message_id = new_id
            UNION ALL SELECT sender_id, recipient_id, message_type, payload, priority, max_retries
                FROM peercore_scheduled WHERE message_id = new_id;
            EXIT WHEN FOUND;
        END IF;

        -- A delayed message passes through this table too, whose index makes writers of one id take turns.
        INSERT INTO peercore_messages (message_id, sender_id, recipient_id, message_type, payload, priority,
            priority_tie, max_retries, created_at, expires_at)
        VALUES (new_id, sender_id, recipient_id, message_type, body, priority,
            '', max_retries, date_trunc('second', called_at), due + make_interval(secs => ttl_hours * 3600))
        ON CONFLICT (message_id) DO NOTHING RETURNING id, ctid INTO new_row, new_place;
        CONTINUE WHEN NOT FOUND;
        -- For the same reason, a generated id is not looked up, and the new row is found by its place.
        IF message_id IS NOT NULL THEN
            IF EXISTS (SELECT FROM peercore_scheduled WHERE message_id = new_id) THEN
                DELETE FROM peercore_messages WHERE ctid = new_place AND id = new_row;
                CONTINUE;
            END IF;
        END IF;

        IF due > called_at THEN
            WITH moved AS (DELETE FROM peercore_messages WHERE ctid = new_place AND id = new_row RETURNING *)
            INSERT INTO peercore_scheduled SELECT id, message_id, sender_id, recipient_id, message_type, payload,
                priority, priority_tie, max_retries, originals, created_at, expires_at, due FROM moved
            ON CONFLICT (message_id) DO NOTHING;
            CONTINUE WHEN NOT FOUND;
        END IF;
        IF lower(current_setting('peercore.notify', true)) IN ('off', 'false', 'no', '0') THEN
            RETURN new_id;
        END IF;
        -- A restore changes the OID, and with it the channel.
        PERFORM pg_notify('peercore_' || to_regclass('peercore_queue')::oid, json_build_array(recipient_id)::text);
        RETURN new_id;
    END LOOP;

    IF (known.sender_id, known.recipient_id, known.message_type, known.priority, known.max_retries)
        = (sender_id, recipient_id, message_type, priority, max_retries)
    THEN
        IF known.payload = body THEN
            RETURN new_id;
        END IF;
        -- JSON encoders differ in their white space, and in the characters that they escape.
        BEGIN
            PERFORM FROM ROWS FROM (
                regexp_matches(known.payload, token_pattern, 'g'), regexp_matches(body, token_pattern, 'g')
            ) tokens(stored, given)
            WHERE CASE
                WHEN stored = given THEN false
                WHEN stored[1] LIKE '"_%' AND given[1] LIKE '"_%' THEN stored[1]::jsonb <> given[1]::jsonb
                ELSE true
            END LIMIT 1;
            IF NOT FOUND THEN
                RETURN new_id;
            END IF;
        EXCEPTION WHEN data_exception THEN
            NULL;  -- strings that jsonb cannot hold, such as those with NUL, have to be spelled alike
        END;
    END IF;
    RAISE unique_violation USING MESSAGE = format('message id %s is taken by another message', new_id);
END
$function$;
