"""The page Audit, with its search and its verification."""
