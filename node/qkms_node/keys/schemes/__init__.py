"""What a key version can do: encrypt, sign, authenticate and encapsulate.

`scheme.py` has the interfaces, and `qkms_node.keys.algorithms` assigns a scheme to each algorithm.
"""
