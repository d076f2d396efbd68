"""Generators of systemd units, Kubernetes manifests, alerts and a dashboard: `kvorum deploy`."""
