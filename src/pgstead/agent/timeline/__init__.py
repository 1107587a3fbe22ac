"""What has happened to a stack: the agents record it, and every reader merges it the same way."""
