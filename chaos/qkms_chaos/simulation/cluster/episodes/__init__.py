"""What happens to a simulated cluster: faults, and the work of operators."""
