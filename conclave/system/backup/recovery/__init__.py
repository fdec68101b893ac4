"""Reading loaded snapshots, and recovering secrets, policies, roles and mounts from them. Start with `service.py`."""
