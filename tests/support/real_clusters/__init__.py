"""Clusters of real processes, of this release and of earlier ones."""
