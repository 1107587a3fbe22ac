"""Log forwarding on a machine."""
