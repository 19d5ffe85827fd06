"""A member's durable state: log, term, vote, and the detection of lost or reverted disks."""
