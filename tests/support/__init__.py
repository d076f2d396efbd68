"""What several suites share. No suite imports from another."""
