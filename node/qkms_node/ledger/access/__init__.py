"""Access control and audit: policies, roles, tenants, grants, tokens, and the chain of mutations."""
