"""What each end of a session checks itself, without trusting the cluster."""
