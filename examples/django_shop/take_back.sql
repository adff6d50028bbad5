-- Fills Django's table from the mirror. Run it as one transaction: psql -1 -f take_back.sql
DROP FUNCTION frozen CASCADE;
DELETE FROM shop_stock;
INSERT INTO shop_stock (sku, units) SELECT sku, units FROM stock;
