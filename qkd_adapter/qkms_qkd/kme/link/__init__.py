"""One end of a simulated QKD link: key production, and the channel to the peer KME."""
