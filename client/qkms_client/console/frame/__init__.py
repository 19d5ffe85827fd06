"""What all pages share: their layout and address, the verdict, and the parts that follow the cluster.

Begin with `layout` and `live`.
"""
