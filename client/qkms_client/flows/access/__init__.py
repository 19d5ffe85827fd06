"""Flows that manage who may do what: policies, issuers, logins, certificates and approvals."""
