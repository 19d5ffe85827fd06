"""Handlers of the operations: each translates a typed request to a use case in `service`, and back."""
