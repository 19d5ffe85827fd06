"""The development cluster and the demo: real nodes and simulated KMEs on one machine."""
