"""The JSON of arguments and results, and their values in the cells of CSV files."""
