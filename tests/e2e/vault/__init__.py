"""The real Vault as a client of Conclave, and as a server for our client: `make suite NAME=vault`."""
