"""`ropewalk demo`, and the helpers with which the systems build their demonstrations."""
