"""The agents' keys in etcd, below the prefix of their Patroni cluster. Patroni ignores them."""

AGENT_KEYS = "pgstead/"

PRESENCE_KEYS = f"{AGENT_KEYS}agents/"
"""For each member, on its agent's lease: `{"tasks": {NAME: facts}}`."""

EVENT_KEYS = f"{AGENT_KEYS}events/"
"""For each member, a list of its last events. It outlives the member's host."""

HOLD_KEY = f"{AGENT_KEYS}hold"
"""On the lease of a command that changes the cluster, with its name. No agent acts meanwhile."""

VOTE_KEYS = f"{AGENT_KEYS}votes/"
"""For each member, on its agent's lease: what it thinks of the leader, and in which term."""

FAILOVER_KEYS = f"{AGENT_KEYS}failovers/"
"""For each term that the agents ended a short while ago, on a lease of its own."""

REPAIR_KEY = f"{AGENT_KEYS}repair"
"""On a lease of its own, with the name of the one member that is being repaired."""
