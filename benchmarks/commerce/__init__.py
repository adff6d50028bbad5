"""The buyers, readers and payment worker of a shop, and the stock's peer."""
