"""The command line: an HTTP client of the server, and the commands that start the server, the agent and the injector.

Start with `main.py`. A new command is a function in `commands/` with the decorator of `command.py`, and one line in
`registry.py`.
"""
