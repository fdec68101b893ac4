"""The steps of one request: routing, authorization, the handler, wrapping and audit. Start with `pipeline.py`."""
