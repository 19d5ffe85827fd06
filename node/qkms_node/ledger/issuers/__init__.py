"""Records the issuers of the JSON Web Tokens with which services log in.

A login leaves no record, yet an operator must be able to end all of an issuer's logins. So each login names its
issuer's generation, which is a revision and so is not used twice. Revoking the logins, or deleting the issuer,
leaves no record with that generation. Begin with `rules.py`.
"""
