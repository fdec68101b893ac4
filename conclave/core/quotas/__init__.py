"""Quotas: rate limits, lease counts, and the paths that they apply to. Start with `rate_limits.py`."""
