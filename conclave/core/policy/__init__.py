"""ACL policies and password policies. Start with `acl.py`, which decides a request and names the other steps."""
