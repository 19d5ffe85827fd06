"""The replicated state machine: commands in, state and outcomes out.

The same commands in the same order must give byte-identical state on every node, and in every release. So this
layer is pure: no clock, no randomness, no IO, no logging. The leader stamps the time, which arrives with the log
entry, and key material is generated and wrapped before a command is proposed. Begin with `apply.py`, then
`state.py`.
"""
