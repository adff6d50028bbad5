"""The parts of a table's definition: its plan, its index entries, and the fields that rows lack or keep."""
