-- The tables and commands of benchmarks/app_calls/credits.py in PostgreSQL. A sweeper would find expired holds by `expires`.

CREATE TABLE customers (id text PRIMARY KEY, email text NOT NULL, balance numeric NOT NULL CHECK (balance >= 0))
    WITH (fillfactor = 70);
CREATE UNIQUE INDEX ON customers (lower(email));

CREATE TABLE bookings (
    id uuid PRIMARY KEY DEFAULT gen_random_uuid(),
    customer text NOT NULL,
    day date NOT NULL,
    slot text NOT NULL,
    price numeric NOT NULL,
    made timestamptz NOT NULL DEFAULT now(),
    expires timestamptz NOT NULL DEFAULT now() + interval '10 minutes',
    state text NOT NULL DEFAULT 'held'
);
CREATE UNIQUE INDEX ON bookings (day, slot) WHERE state <> 'expired';
CREATE INDEX ON bookings (customer, made DESC);
CREATE INDEX ON bookings (expires) WHERE state = 'held';

CREATE TABLE requests (key text PRIMARY KEY, digest bytea NOT NULL, reply text NOT NULL);

CREATE FUNCTION earlier(key_ text, digest_ bytea) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    request requests;
BEGIN
    SELECT * INTO request FROM requests WHERE key = key_;
    IF request.digest <> digest_ THEN RAISE 'key_reused'; END IF;
    RETURN request.reply;
END $$;

CREATE FUNCTION add_to(id_ text, amount numeric) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    UPDATE customers SET balance = balance + amount WHERE id = id_;
    IF NOT FOUND THEN RAISE 'not_found'; END IF;
END $$;

CREATE FUNCTION move(key_ text, digest_ bytea, source text, target text, amount numeric) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO requests VALUES (key_, digest_, 'null') ON CONFLICT DO NOTHING;
    IF NOT FOUND THEN RETURN earlier(key_, digest_); END IF;
    IF source < target THEN
        PERFORM add_to(source, -amount), add_to(target, amount);
    ELSE
        PERFORM add_to(target, amount), add_to(source, -amount);
    END IF;
    RETURN 'null';
END $$;

CREATE FUNCTION hold(key_ text, digest_ bytea, customer_ text, day_ date, slot_ text, price_ numeric) RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    booking bookings := (gen_random_uuid(), customer_, day_, slot_, price_, now(), now() + interval '10 minutes', 'held');
    reply_ text := row_to_json(booking);
BEGIN
    INSERT INTO requests VALUES (key_, digest_, reply_) ON CONFLICT DO NOTHING;
    IF NOT FOUND THEN RETURN earlier(key_, digest_); END IF;
    INSERT INTO bookings SELECT (booking).*;
    -- Last, so that the customer's row is locked as briefly as possible.
    PERFORM add_to(customer_, -price_);
    RETURN reply_;
END $$;
