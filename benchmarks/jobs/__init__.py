"""The programs that `benchmarks.rows.jobs` measures: the same two jobs on Ropewalk, Celery and DBOS."""
