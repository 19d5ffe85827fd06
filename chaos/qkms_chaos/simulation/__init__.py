"""Deterministic simulation of the consensus engine: simulated time, network and disks under one seed."""
