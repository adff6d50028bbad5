"""`ropewalk prove`: its simulations and their report, and in `chaos` its faults on real nodes."""
