"""Small tools that tests of any subject use: clocks, waits, errors and files."""
