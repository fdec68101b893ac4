"""Traces with OpenTelemetry. Only a node with a `traces` block imports this package, which needs the extra `traces`.

    spans.py      spans and their nesting, `traceparent`, and the ids in log lines; start here
    sampling.py   which traces are recorded, and how many
    export.py     the queue, and the thread that sends it to the collector

`core/node/tracing.py` records the spans of requests.
"""
