"""What the ldap engine and the ldap auth method share: connection settings, sessions, and the rotation of `bindpass`.

Start with `settings.py`. The protocol is in `sdk/connectors/ldap_client.py`.
"""
