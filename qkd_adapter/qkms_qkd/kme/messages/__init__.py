"""The wire format between KMEs. Field names stay, because KMEs of different releases talk to each other."""
