"""ACL policies and password policies. Start with `policies.py`; `acl.py` decides on a request."""
