"""The API proxy for applications, with its cache and listeners. Start with `api_proxy.py`."""
