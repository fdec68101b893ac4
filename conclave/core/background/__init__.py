"""The leader's work outside requests: expiry of leases, jobs of engines, cleanup and scrubbing.

Start with `scheduler.py`; `job_runner.py` revokes accounts in external systems.

Every node checks its own state: `scrubber.py` decrypts each record, and `comparison.py` compares digests with other members.
"""
