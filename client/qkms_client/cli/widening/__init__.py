"""Shows how an update widens access before it is sent. `review` asks; the other modules compare, and are pure."""
