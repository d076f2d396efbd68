"""What runs in the Pods of the Helm chart (docs/internals/pods.md)."""
