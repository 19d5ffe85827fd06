"""One node in the test's own process, in the variants that the tests of its services need."""
