-- One SKU in PostgreSQL, kept in two ways: a count in one row, and a row for each unit.

CREATE TABLE stock (sku text PRIMARY KEY, available bigint NOT NULL CHECK (available >= 0));
CREATE TABLE reservations (id uuid PRIMARY KEY, sku text NOT NULL, quantity int NOT NULL, expires timestamptz NOT NULL);
INSERT INTO stock VALUES ('ROSES', 100000000);

CREATE TABLE units (id bigint PRIMARY KEY, sku text NOT NULL, reservation uuid, expires timestamptz);
INSERT INTO units SELECT id, 'ROSES' FROM generate_series(1, 400000) AS id;
CREATE INDEX free_units ON units (sku, id) WHERE reservation IS NULL;
