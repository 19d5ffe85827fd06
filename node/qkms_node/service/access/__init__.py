"""Use cases of access control: policies, roles, tenants, grants and tokens."""
