"""The External Key Store Proxy API of AWS KMS, version 1: AWS keys whose material stays in this cluster."""
