"""Log forwarding and rotation."""
