"""A bucket of S3, or of a compatible server, as the object store of an archive. Start with `store.py`.

Keys in the settings or the environment need no library. Other credentials come from botocore, as for IAM and STS.
"""
