"""Runs the generated deployments under systemd, as images, and against a Kubernetes API server."""
