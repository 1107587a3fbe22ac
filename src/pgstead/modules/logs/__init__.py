"""What a machine needs to forward its logs."""
