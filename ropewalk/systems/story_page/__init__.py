"""The live page of `ropewalk demo story`."""
