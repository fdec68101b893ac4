"""HTTP as pure functions: bytes to a `Request`, and an outcome to bytes.

Start with `translate.py` for requests and `envelope.py` for responses and status codes.
"""
