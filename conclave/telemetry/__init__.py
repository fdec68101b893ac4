"""Logs, metrics and traces of a process. `metrics.py` has the table of metrics, `logs.py` the format of log lines."""
