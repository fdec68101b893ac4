"""The web interface in Chromium. CI runs the tests without the mark `ui`; `make test-ui` runs all."""
