"""Set up and observe a machine that has an operating system."""
