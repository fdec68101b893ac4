"""Real operators of Kubernetes, with a real API server, PostgreSQL, and three nodes with TLS and audit.

Each module follows the guide of one program, and then does what a year does. Start reading at `site`.
"""
