"""The web interface in Chromium. `make test` runs the tests without the mark `ui`; `make test-ui` runs all."""
