"""What a drill runs on the leader's host."""
