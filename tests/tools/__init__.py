"""The programs behind `make coverage` and `make test-changed`."""
