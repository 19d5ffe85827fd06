"""What all benchmarks share: load generators, a filled ledger, readings of the machine, and the arithmetic."""
