"""A provider that fails for a moment."""


def failing_once(respond, failure, paths=()):
    """Fail the first request for each of these paths, or for any. With None, the connection ends without a response."""
    seen = set()

    def flaky(asked):
        if asked.path in seen or (paths and asked.path not in paths):
            return respond(asked)
        seen.add(asked.path)
        if failure is None:
            raise ConnectionResetError
        return failure

    return flaky
