"""Replication between real clusters, through routes and commands only. Start reading at `regions`."""
