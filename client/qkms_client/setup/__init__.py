"""Setup files, which declare a service's keys, policies, roles, tenants and issuers.

`reading` checks the files, with the fields of `fields`. `planning` compares them with the cluster's records, and
`ordering` puts the writes into an order in which no moment gives more access than the old or the new state. Both
are pure. `writing` turns records back into a file, and `aio.setup` makes the calls. Begin with `planning`.

A record is known by its full name, such as `roles/shop`. Its settings are the arguments of the SDK's methods, in
the form in which a node stores them, so that equal settings compare as equal.
"""
