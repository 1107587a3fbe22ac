"""What a server's sessions did during the last week, for `pgstead inspect load`."""
