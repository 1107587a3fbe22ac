"""Whether a standby may be copied again from the leader, and what its files say about that."""
