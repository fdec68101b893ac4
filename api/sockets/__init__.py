"""Listening sockets and their TLS. The agent's listeners use them, too."""
