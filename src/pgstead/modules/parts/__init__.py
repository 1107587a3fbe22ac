"""Parts that several modules share: certificates, disks and networks, packages, logs, metrics."""
