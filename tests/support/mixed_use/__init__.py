"""Random use of one node through gRPC, transit and KMIP, checked against a model of the manual's rules.

The model learns only from requests and their responses. It reads no ledger, and uses none of its rules. It
predicts whether each call is served, with which result or error code. Where something expires, the walk calls just
before and just after.
"""
