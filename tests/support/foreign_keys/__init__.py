"""Keys, certificates and tokens as other people's software makes and verifies them."""
