"""Plain definitions for every layer: the version, gRPC's codes, options and histograms."""
