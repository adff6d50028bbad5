"""The local key of all nodes that tests start, which conftest.py puts into the environment."""

LOCAL_KEY = "the-local-key-of-the-tests"
AS_OPERATOR = {"ropewalk-local-key": LOCAL_KEY}
