"""Dual control: with `access.approvers`, no single operator reads, uses or destroys a key, or changes who may.

After the access rules have allowed an action, the guard asks `pending.Approvals` too. Unless `rule` calls the
action routine, the call is refused with an id. A second person reads its `description` and approves that id, and
the caller sends the same request again. An approved grant stands for many such approvals (`grants`). Begin with
`rule`.
"""
