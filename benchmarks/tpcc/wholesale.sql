-- The tables, transactions and conditions of examples/wholesale in PostgreSQL.
--
-- Row locks make READ COMMITTED enough. They are taken in one order, and the most contended last: stock or customer,
-- district, warehouse. Queries are STABLE, so each reads one snapshot. STRICT raises no_data_found for a missing row.

CREATE TABLE warehouses (id int PRIMARY KEY, name text, address text, tax int, paid bigint) WITH (fillfactor = 10);
CREATE TABLE districts (
    warehouse int, id int, name text, address text, tax int, paid bigint, next_order int, PRIMARY KEY (warehouse, id)
) WITH (fillfactor = 10);
CREATE TABLE customers (
    warehouse int, district int, id int, first text, middle text, last text, address text, phone text,
    since timestamptz, has_bad_credit bool, credit_limit bigint, discount int, balance bigint, paid bigint,
    payments int, deliveries int, data text, PRIMARY KEY (warehouse, district, id)
) WITH (fillfactor = 80);
CREATE INDEX ON customers (warehouse, district, last, first, id);
CREATE TABLE history (
    customer_warehouse int, customer_district int, customer int, number int, warehouse int, district int,
    made timestamptz, amount int, data text
);
CREATE TABLE orders (
    warehouse int, district int, id int, customer int, entered timestamptz, line_count int, is_local bool,
    carrier int, PRIMARY KEY (warehouse, district, id)
) WITH (fillfactor = 85);
CREATE INDEX ON orders (customer, warehouse, district, id);
CREATE TABLE new_orders (warehouse int, district int, id int, PRIMARY KEY (warehouse, district, id));
CREATE TABLE order_lines (
    warehouse int, district int, order_id int, number int, item int, supplier int, quantity int, amount int,
    district_info text, delivered timestamptz, PRIMARY KEY (warehouse, district, order_id, number)
) WITH (fillfactor = 80);
CREATE TABLE items (id int PRIMARY KEY, image int, name text, price int, data text);
CREATE TABLE stocks (
    warehouse int, item int, quantity int, district_info text, data text, sold int, orders int, remote_orders int,
    PRIMARY KEY (warehouse, item)
) WITH (fillfactor = 85);
CREATE TABLE requests (key text PRIMARY KEY, digest bytea NOT NULL, reply text NOT NULL);

CREATE TYPE invoice_line AS (name text, price int, amount int, in_stock int, is_brand bool);

-- A command is called as coalesce(recall(…), remember(…, command(…))).
CREATE FUNCTION recall(key_ text, digest_ bytea) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    RETURN (SELECT CASE digest WHEN digest_ THEN reply ELSE 'key_reused' END FROM requests WHERE key = key_);
END $$;

CREATE FUNCTION remember(key_ text, digest_ bytea, reply_ text) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO requests VALUES (key_, digest_, reply_);
    RETURN reply_;
END $$;

CREATE FUNCTION named(w int, d int, last_ text) RETURNS int STABLE LANGUAGE plpgsql AS $$
DECLARE
    ids int[] := ARRAY(SELECT id FROM customers WHERE (warehouse, district, last) = (w, d, last_) ORDER BY first, id);
BEGIN
    RETURN ids[(cardinality(ids) + 1) / 2];
END $$;

CREATE FUNCTION new_order(w int, d int, c int, item_ids int[], suppliers int[], quantities int[])
RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    buyer record; line record; taken record; order_ orders; billed invoice_line[]; infos text[];
    o int; tax_ int; total bigint := 0;
BEGIN
    SELECT last, has_bad_credit, discount, tax INTO STRICT buyer FROM customers, warehouses
        WHERE (warehouse, district, customers.id, warehouses.id) = (w, d, c, w);
    FOR line IN
        SELECT * FROM unnest(item_ids, suppliers, quantities) WITH ORDINALITY l (item, supplier, quantity, n)
        ORDER BY supplier DESC, item DESC, n
    LOOP
        UPDATE stocks s SET
            quantity = quantity - line.quantity + CASE WHEN quantity - line.quantity < 10 THEN 91 ELSE 0 END,
            sold = sold + line.quantity, orders = orders + 1, remote_orders = remote_orders + (warehouse <> w)::int
            FROM items i WHERE (warehouse, item, i.id) = (line.supplier, line.item, line.item)
            RETURNING name, price, price * line.quantity AS amount, quantity,
                substr(district_info, 24 * d - 23, 24) AS info,
                i.data LIKE '%ORIGINAL%' AND s.data LIKE '%ORIGINAL%' AS is_brand
            INTO STRICT taken;
        billed[line.n] := (taken.name, taken.price, taken.amount, taken.quantity, taken.is_brand)::invoice_line;
        infos[line.n] := taken.info;
        total := total + taken.amount;
    END LOOP;
    UPDATE districts SET next_order = next_order + 1 WHERE (warehouse, id) = (w, d)
        RETURNING next_order - 1, tax + buyer.tax INTO STRICT o, tax_;
    INSERT INTO orders VALUES (w, d, o, c, now(), cardinality(item_ids), w = ALL (suppliers)) RETURNING * INTO order_;
    INSERT INTO new_orders VALUES (w, d, o);
    INSERT INTO order_lines SELECT w, d, o, n, item_ids[n], suppliers[n], quantities[n], billed[n].amount, infos[n]
        FROM generate_subscripts(item_ids, 1) n;
    RETURN json_build_object(
        'order', order_, 'last', buyer.last, 'has_bad_credit', buyer.has_bad_credit, 'discount', buyer.discount,
        'tax', tax_, 'total', total * (10000 - buyer.discount) * (10000 + tax_) / 100000000, 'lines', billed);
END $$;

CREATE FUNCTION payment(w int, d int, cw int, cd int, c int, last_ text, cents int)
RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    payer customers; office districts; house warehouses;
BEGIN
    c := coalesce(c, named(cw, cd, last_));
    UPDATE customers SET balance = balance - cents, paid = paid + cents, payments = payments + 1,
        data = CASE WHEN has_bad_credit THEN left(concat_ws(' ', c, cd, cw, d, w, cents, data), 500) ELSE data END
        WHERE (warehouse, district, id) = (cw, cd, c) RETURNING * INTO STRICT payer;
    payer.data := CASE WHEN payer.has_bad_credit THEN left(payer.data, 200) ELSE '' END;
    UPDATE districts SET paid = paid + cents WHERE (warehouse, id) = (w, d) RETURNING * INTO STRICT office;
    UPDATE warehouses SET paid = paid + cents WHERE id = w RETURNING * INTO STRICT house;
    INSERT INTO history VALUES (cw, cd, c, payer.payments, w, d, now(), cents, house.name || '    ' || office.name);
    RETURN json_build_object(
        'made', now(), 'warehouse_address', house.address, 'district_address', office.address, 'customer', payer);
END $$;

CREATE FUNCTION order_status(w int, d int, c int, last_ text) RETURNS text STABLE LANGUAGE plpgsql AS $$
DECLARE
    buyer customers; order_ orders;
BEGIN
    c := coalesce(c, named(w, d, last_));
    SELECT * INTO STRICT buyer FROM customers WHERE (warehouse, district, id) = (w, d, c);
    SELECT * INTO order_ FROM orders WHERE (warehouse, district, customer) = (w, d, c) ORDER BY id DESC LIMIT 1;
    RETURN json_build_object(
        'name', concat_ws(' ', buyer.first, buyer.middle, buyer.last), 'balance', buyer.balance, 'order', order_,
        'lines', ARRAY(
            SELECT l FROM order_lines l WHERE (warehouse, district, order_id) = (w, d, order_.id) ORDER BY number));
END $$;

CREATE FUNCTION delivery(w int, carrier_ int) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    o int; c int; reply jsonb := '{}';
BEGIN
    -- Two deliveries of one warehouse would choose the same orders.
    PERFORM pg_advisory_xact_lock(w);
    FOR d IN 1..10 LOOP
        DELETE FROM new_orders WHERE (warehouse, district) = (w, d)
            AND id = (SELECT min(id) FROM new_orders WHERE (warehouse, district) = (w, d)) RETURNING id INTO o;
        CONTINUE WHEN NOT FOUND;
        UPDATE orders SET carrier = carrier_ WHERE (warehouse, district, id) = (w, d, o) RETURNING customer INTO c;
        WITH lines AS (
            UPDATE order_lines SET delivered = now() WHERE (warehouse, district, order_id) = (w, d, o) RETURNING amount
        )
        UPDATE customers SET balance = balance + (SELECT sum(amount) FROM lines), deliveries = deliveries + 1
            WHERE (warehouse, district, id) = (w, d, c);
        reply := reply || jsonb_build_object(d, o);
    END LOOP;
    RETURN reply;
END $$;

CREATE FUNCTION stock_level(w int, d int, threshold int) RETURNS text STABLE LANGUAGE plpgsql AS $$
DECLARE
    o int;
BEGIN
    SELECT next_order INTO STRICT o FROM districts WHERE (warehouse, id) = (w, d);
    RETURN count(*) FROM stocks WHERE warehouse = w AND quantity < threshold AND item = ANY (ARRAY(
        SELECT item FROM order_lines WHERE (warehouse, district) = (w, d) AND order_id BETWEEN o - 20 AND o - 1));
END $$;

CREATE VIEW broken_conditions AS
WITH lines AS (
    SELECT warehouse, district, order_id AS id, count(*) AS lines, count(delivered) AS delivered,
        coalesce(sum(amount) FILTER (WHERE delivered IS NOT NULL), 0) AS charged
    FROM order_lines GROUP BY 1, 2, 3
), whole AS (
    SELECT *, n.id AS waiting, o.id AS number FROM orders o
    FULL JOIN lines USING (warehouse, district, id) FULL JOIN new_orders n USING (warehouse, district, id)
)
SELECT '1, 8' AS conditions FROM warehouses w WHERE (
    paid = (SELECT sum(paid) FROM districts WHERE warehouse = w.id)
    AND paid = (SELECT sum(amount) FROM history WHERE warehouse = w.id)) IS NOT TRUE
UNION SELECT '2, 3, 9, 11' FROM districts d WHERE (
    SELECT max(number) = next_order - 1 AND coalesce(min(waiting), next_order) + count(waiting) = next_order
        AND d.paid = (SELECT sum(amount) FROM history WHERE (warehouse, district) = (d.warehouse, d.id))
        AND count(*) - count(waiting) = (
            SELECT count(*) * 7 / 10 + sum(deliveries) FROM customers WHERE (warehouse, district) = (d.warehouse, d.id))
    FROM whole WHERE (warehouse, district) = (d.warehouse, d.id)) IS NOT TRUE
UNION SELECT '4, 5, 6, 7' FROM whole WHERE (
    lines = line_count AND (carrier IS NULL) <> (waiting IS NULL)
    AND delivered = CASE WHEN carrier IS NULL THEN 0 ELSE lines END) IS NOT TRUE
UNION SELECT '10, 12' FROM (
    SELECT warehouse, district, id, balance AS by_history, balance + paid AS by_total FROM customers
    UNION ALL SELECT warehouse, district, customer, -charged, -charged FROM whole
    UNION ALL SELECT customer_warehouse, customer_district, customer, amount, 0 FROM history
) entries GROUP BY warehouse, district, id HAVING sum(by_history) <> 0 OR sum(by_total) <> 0;
