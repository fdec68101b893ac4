"""The CPU time of about 40 operations beside Vault and OpenBao. Start with `operations`, then read `rounds`."""
