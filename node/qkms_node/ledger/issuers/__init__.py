"""Issuers of the JSON Web Tokens with which services log in."""
