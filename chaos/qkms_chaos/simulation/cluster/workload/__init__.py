"""The services of a simulated cluster: they use keys through the SDK, and check everything that comes back."""
