"""Who leads a cluster: switchover, failover, their agents and timings, and drills."""
