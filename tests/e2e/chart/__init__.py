"""The Helm chart and the image: `make test-chart`. The files are named check_*.py, so `make test` leaves them out."""
