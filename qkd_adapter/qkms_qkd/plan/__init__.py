"""Plans a QKD network before it is bought: which sites get keys, how fast, and what a cut fibre costs."""
