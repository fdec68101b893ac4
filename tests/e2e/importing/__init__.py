"""`operator import` from real servers.

CI runs the `test_` files with OpenBao. `make suite NAME=import` also runs them with Vault, and adds the `check_` files.
"""
