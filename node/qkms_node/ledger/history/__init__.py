"""Starts the ledger anew after changes were lost, as in a restore or `continue-alone`.

Clients still hold revisions, and ciphertexts with version numbers, from the lost changes. The same number must not
get a second meaning. So a new history continues above every number that a lost one can have reached, which it
derives from the time. Begin with `rules.py`.

A clone of the nodes starts no history, because nobody tells it that it is one. `marks.py` tells the two apart.
"""
