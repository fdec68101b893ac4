"""Example plugins for Conclave. This file imports none of them, so that a server loads only those that it uses."""
