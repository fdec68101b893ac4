"""The `ctx` that a handler receives: the core's implementation of `sdk.Context`. Start with `request_context.py`."""
