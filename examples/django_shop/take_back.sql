-- Fills Django's table from the mirror. Run it as one transaction, while the mirror still runs.
SELECT _ropewalk_assert_complete('stock');
DROP FUNCTION frozen CASCADE;
DELETE FROM shop_stock;
INSERT INTO shop_stock (sku, units) SELECT sku, units FROM stock;
