"""Storage on this machine: the SQLite and memory engines, and the folder that every node has."""
