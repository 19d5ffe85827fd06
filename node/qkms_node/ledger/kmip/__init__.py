"""Keeps the attributes of KMIP objects in the records of their keys.

Clients find their key by its name, so two that claim one name at once must not both get it. Whose names conflict
depends on the policy, which rules cannot evaluate. So the proposer judges the holders of a name, and the rule
refuses if there is one that it has not seen. Begin with `objects.py`.
"""
