"""What all command lines share: entry points, parameter types, error reports and exit codes."""
