"""What has happened to a stack: record it, and list it."""
