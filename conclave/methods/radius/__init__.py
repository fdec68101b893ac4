"""The radius auth method: a RADIUS server checks the user's name and password.

A renewal authenticates again, so the token's encrypted record keeps the password. Names are sent as typed, and stored
in lower case. As in Vault, there is no lockout: the server has its own.

* `method`    the operations; start here
* `exchange`  the request to the server
* `importing` the records of Vault and OpenBao

Source: Vault's API page "RADIUS auth method".
"""
