-- Waits for the table's current writers, and refuses all later ones.
CREATE FUNCTION frozen() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN RAISE 'This table has moved.'; END$$;
CREATE TRIGGER frozen BEFORE INSERT OR UPDATE OR DELETE OR TRUNCATE ON shop_stock EXECUTE FUNCTION frozen();
