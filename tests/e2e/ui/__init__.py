"""The web interface in Chromium. `make test` leaves out the marks `ui` and `slow`; `make test-ui` runs all."""
