"""Work on one member, host or index, while the cluster serves."""
