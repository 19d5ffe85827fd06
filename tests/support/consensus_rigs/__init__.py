"""Drives the consensus engine: as one member, as a simulated cluster, and as real processes."""
