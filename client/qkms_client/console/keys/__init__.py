"""The list of keys, the page of one key, and their dialogs.

`changes` decides what is offered and says what it will do; `change_dialog` asks before it happens.
"""
