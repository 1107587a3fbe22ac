"""What operations of every subject use."""
