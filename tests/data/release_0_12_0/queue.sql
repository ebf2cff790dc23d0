--
-- PostgreSQL database dump
--


-- Dumped from database version 15.18 (Debian 15.18-0+deb12u1)
-- Dumped by pg_dump version 15.18 (Debian 15.18-0+deb12u1)

SET statement_timeout = 0;
SET lock_timeout = 0;
SET idle_in_transaction_session_timeout = 0;
SET client_encoding = 'UTF8';
SET standard_conforming_strings = on;
SELECT pg_catalog.set_config('search_path', '', false);
SET check_function_bodies = false;
SET xmloption = content;
SET client_min_messages = warning;
SET row_security = off;

--
-- Name: peercore_enqueue(text, text, text, json, double precision, double precision, double precision, text, double precision); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.peercore_enqueue(sender_id text, recipient_id text, message_type text, payload json, priority double precision DEFAULT 5, ttl_hours double precision DEFAULT 72, max_retries double precision DEFAULT 5, message_id text DEFAULT NULL::text, delay double precision DEFAULT NULL::double precision) RETURNS text
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    SET enable_seqscan TO 'off'
    AS $_$
#variable_conflict use_column
DECLARE
    string_pattern CONSTANT text := $$"(?:[^"\\]|\\.)*"$$;
    token_pattern CONSTANT text := string_pattern || $$|[-+.\w]+|\S$$;
    called_at CONSTANT timestamptz := statement_timestamp();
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
$_$;


SET default_tablespace = '';

SET default_table_access_method = heap;

--
-- Name: peercore_attempts; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.peercore_attempts (
    message bigint NOT NULL,
    id bigint NOT NULL,
    attempted_at timestamp with time zone NOT NULL,
    error_message bytea NOT NULL
);


--
-- Name: peercore_attempts_id_seq; Type: SEQUENCE; Schema: public; Owner: -
--

ALTER TABLE public.peercore_attempts ALTER COLUMN id ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME public.peercore_attempts_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);


--
-- Name: peercore_messages; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.peercore_messages (
    id bigint NOT NULL,
    message_id text NOT NULL COLLATE pg_catalog."C",
    sender_id text NOT NULL,
    recipient_id text NOT NULL COLLATE pg_catalog."C",
    message_type text NOT NULL,
    payload text NOT NULL,
    priority double precision NOT NULL,
    priority_tie bytea NOT NULL,
    created_at timestamp with time zone,
    expires_at timestamp with time zone,
    status text DEFAULT 'pending'::text NOT NULL COLLATE pg_catalog."C",
    retry_count bigint DEFAULT 0 NOT NULL,
    max_retries double precision NOT NULL,
    next_retry_at timestamp with time zone,
    delivered_at timestamp with time zone,
    error_message bytea,
    failed_at timestamp with time zone,
    lease_owner text,
    lease_until timestamp with time zone,
    originals text
)
WITH (autovacuum_vacuum_scale_factor='0.02');


--
-- Name: peercore_messages_id_seq; Type: SEQUENCE; Schema: public; Owner: -
--

ALTER TABLE public.peercore_messages ALTER COLUMN id ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME public.peercore_messages_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);


--
-- Name: peercore_peers; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.peercore_peers (
    peer_id text NOT NULL COLLATE pg_catalog."C",
    status text NOT NULL,
    last_seen timestamp with time zone NOT NULL
);


--
-- Name: peercore_queue; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.peercore_queue (
    version integer NOT NULL,
    server_started timestamp with time zone NOT NULL
);

ALTER TABLE ONLY public.peercore_queue REPLICA IDENTITY FULL;


--
-- Name: peercore_scheduled; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.peercore_scheduled (
    id bigint NOT NULL,
    message_id text NOT NULL COLLATE pg_catalog."C",
    sender_id text NOT NULL,
    recipient_id text NOT NULL COLLATE pg_catalog."C",
    message_type text NOT NULL,
    payload text NOT NULL,
    priority double precision NOT NULL,
    priority_tie bytea NOT NULL,
    max_retries double precision NOT NULL,
    originals text,
    created_at timestamp with time zone,
    expires_at timestamp with time zone,
    due_at timestamp with time zone NOT NULL
)
WITH (autovacuum_vacuum_scale_factor='0.02');


--
-- Data for Name: peercore_attempts; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.peercore_attempts OVERRIDING SYSTEM VALUE VALUES (1, 1, '2027-01-05 08:28:45.150539+00', '\x65');
INSERT INTO public.peercore_attempts OVERRIDING SYSTEM VALUE VALUES (1, 2, '2027-01-05 08:28:45.151887+00', '\x65');
INSERT INTO public.peercore_attempts OVERRIDING SYSTEM VALUE VALUES (3, 3, '2027-01-05 08:28:46.658913+00', '\x72656675736564');
INSERT INTO public.peercore_attempts OVERRIDING SYSTEM VALUE VALUES (3, 4, '2027-01-05 08:28:46.659915+00', '\x72656675736564');


--
-- Data for Name: peercore_messages; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.peercore_messages OVERRIDING SYSTEM VALUE VALUES (1, 'f', 'alice', 'carol', 'note', '{"n": 0}', 5, '\x', '2027-01-05 08:28:45+00', '2086-12-21 08:28:45.149525+00', 'pending', 2, 3, '2027-01-05 08:28:47.316659+00', NULL, NULL, NULL, NULL, NULL, NULL);
INSERT INTO public.peercore_messages OVERRIDING SYSTEM VALUE VALUES (2, 'postponed', 'alice', 'bob', 'note', '{"text": "gr\u00fcn"}', 5, '\x', '2027-01-05 08:28:45+00', '2086-12-21 08:28:45.152872+00', 'pending', 0, 2, '2027-01-05 08:33:45.164544+00', NULL, '\x50656572556e617661696c61626c653a203530332066726f6d207468652070656572', NULL, NULL, NULL, NULL);
INSERT INTO public.peercore_messages OVERRIDING SYSTEM VALUE VALUES (3, 'dead', 'alice', 'dave', 'note', '{"text": "gr\u00fcn"}', 5, '\x', '2027-01-05 08:28:45+00', '2086-12-21 08:28:45.154998+00', 'failed', 1, 2, '2027-01-05 08:28:47.69639+00', NULL, '\x72656675736564', '2027-01-05 08:28:46.659915+00', NULL, NULL, NULL);
INSERT INTO public.peercore_messages OVERRIDING SYSTEM VALUE VALUES (4, 'from sql', 'alice', 'erin', 'note', '{"n": 1}', 5, '\x', '2027-01-05 08:28:46+00', '2086-12-21 08:28:46.676487+00', 'pending', 0, 5, NULL, NULL, NULL, NULL, NULL, NULL, NULL);


--
-- Data for Name: peercore_peers; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.peercore_peers VALUES ('bob', 'online', '2027-01-05 08:28:45.153799+00');
INSERT INTO public.peercore_peers VALUES ('dave', 'online', '2027-01-05 08:28:45.155558+00');
INSERT INTO public.peercore_peers VALUES ('carol', 'offline', '2027-01-05 08:28:45.156137+00');


--
-- Data for Name: peercore_queue; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.peercore_queue VALUES (1, '2027-01-05 08:28:45.041394+00');


--
-- Data for Name: peercore_scheduled; Type: TABLE DATA; Schema: public; Owner: -
--



--
-- Name: peercore_attempts_id_seq; Type: SEQUENCE SET; Schema: public; Owner: -
--

SELECT pg_catalog.setval('public.peercore_attempts_id_seq', 4, true);


--
-- Name: peercore_messages_id_seq; Type: SEQUENCE SET; Schema: public; Owner: -
--

SELECT pg_catalog.setval('public.peercore_messages_id_seq', 4, true);


--
-- Name: peercore_attempts peercore_attempts_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.peercore_attempts
    ADD CONSTRAINT peercore_attempts_pkey PRIMARY KEY (message, id);


--
-- Name: peercore_messages peercore_messages_message_id_key; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.peercore_messages
    ADD CONSTRAINT peercore_messages_message_id_key UNIQUE (message_id);


--
-- Name: peercore_messages peercore_messages_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.peercore_messages
    ADD CONSTRAINT peercore_messages_pkey PRIMARY KEY (id);


--
-- Name: peercore_peers peercore_peers_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.peercore_peers
    ADD CONSTRAINT peercore_peers_pkey PRIMARY KEY (peer_id);


--
-- Name: peercore_scheduled peercore_scheduled_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.peercore_scheduled
    ADD CONSTRAINT peercore_scheduled_pkey PRIMARY KEY (message_id);


--
-- Name: peercore_ended; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX peercore_ended ON public.peercore_messages USING btree (status, COALESCE(delivered_at, failed_at, created_at)) WHERE (status <> 'pending'::text);


--
-- Name: peercore_expiry; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX peercore_expiry ON public.peercore_messages USING btree (expires_at) WHERE ((status = 'pending'::text) AND (expires_at IS NOT NULL));


--
-- Name: peercore_leased; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX peercore_leased ON public.peercore_messages USING btree (recipient_id) WHERE (lease_until IS NOT NULL);


--
-- Name: peercore_pending; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX peercore_pending ON public.peercore_messages USING btree (recipient_id, priority, priority_tie, created_at NULLS FIRST, id) WHERE (status = 'pending'::text);


--
-- Name: peercore_retries; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX peercore_retries ON public.peercore_messages USING btree (next_retry_at) WHERE ((status = 'pending'::text) AND (next_retry_at IS NOT NULL));


--
-- Name: peercore_scheduled_due; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX peercore_scheduled_due ON public.peercore_scheduled USING btree (due_at, id);


--
-- Name: peercore_scheduled_id; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX peercore_scheduled_id ON public.peercore_scheduled USING btree (id);


--
-- Name: peercore_scheduled_recipient; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX peercore_scheduled_recipient ON public.peercore_scheduled USING btree (recipient_id, due_at, id);


--
-- Name: peercore_attempts peercore_attempts_message_fkey; Type: FK CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.peercore_attempts
    ADD CONSTRAINT peercore_attempts_message_fkey FOREIGN KEY (message) REFERENCES public.peercore_messages(id) ON DELETE CASCADE;


--
-- PostgreSQL database dump complete
--


