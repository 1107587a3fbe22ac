"""The agents' keys in etcd, below the prefix of their Patroni cluster. Patroni ignores them."""

LEADING_ROLES = ("primary", "master", "standby_leader")
"""Patroni's roles of a member that leads. One that has only the leader key is still a `replica`."""

RECOVERY = "pgstead recovery"
"""In Patroni's leader key, without a lease: nobody leads until the survivors were compared."""

AGENT_KEYS = "pgstead/"

PRESENCE_KEYS = f"{AGENT_KEYS}agents/"
"""For each member, on its agent's lease: `{"tasks": {NAME: facts}, "held": true}`.

Earlier releases write no `held`, and do not read `HELD_KEYS`.
"""

EVENT_KEYS = f"{AGENT_KEYS}events/"
"""For each member, a list of its last events. It outlives the member's host."""

COMMANDS_KEY = f"{AGENT_KEYS}commands"
"""The last commands of all operators, as a list of the timeline's records."""

HOLD_KEY = f"{AGENT_KEYS}hold"
"""On the lease of a command that stops or moves the leader or etcd, with its name.

No agent acts meanwhile.
"""

HELD_KEYS = f"{AGENT_KEYS}held/"
"""For each command, on its lease: the machines that it works on, between spaces."""

VOTE_KEYS = f"{AGENT_KEYS}votes/"
"""For each member, on its agent's lease: what it thinks of the leader, and in which term."""

FAILOVER_KEYS = f"{AGENT_KEYS}failovers/"
"""For each term that the agents ended a short while ago, on a lease of its own."""

LAST_LEADER_KEY = f"{AGENT_KEYS}last-leader"
"""Written before each promotion, and then by the leader's agent (`observation.LastLeader`)."""

TIMELINE_KEYS = f"{AGENT_KEYS}timelines/"
"""For each system identifier, the highest timeline that a promotion or the archive has taken."""

ACCEPTED_LOSS_KEY = f"{AGENT_KEYS}accepted-loss"
"""On a short lease, with the name of a member that may be promoted without proof."""

AWAITED_KEY = f"{AGENT_KEYS}awaited"
"""Written by a promotion guard that waits: `{"term": N, "members": [...]}`."""

WAL_REPORT_KEYS = f"{AGENT_KEYS}wal-reports/"
"""For each member that a guard waits for, on its agent's lease: its `WalReport`, with the term."""

SHUTDOWN_KEYS = f"{AGENT_KEYS}shutdowns/"
"""For each member whose system shuts down, on Patroni's lease: its successor in a handover."""

REPAIR_KEY = f"{AGENT_KEYS}repair"
"""On a lease of its own, with the name of the one member that is being repaired."""

BACKUP_CHECK_KEYS = f"{AGENT_KEYS}backup-checks/"
"""For each repository and member, on its agent's lease: its part in the checks of backups."""

ALERT_NOTES_KEY = f"{AGENT_KEYS}alerts/notes"
"""Which alerts were sent, and which machine sends the next (`alerts.notifier.Notes`)."""

FINDING_KEYS = f"{AGENT_KEYS}alerts/found/"
"""For each member, what only its own machine can see."""

LEADER_FINDINGS_KEY = f"{AGENT_KEYS}alerts/leading"
"""What the last primary has seen of the backups and the replication slots."""

ALERT_TEST_KEY = f"{AGENT_KEYS}alerts/test"
"""On the lease of `pgstead alerts test`: its request to the agent that sends."""

COMMAND_EVENTS_KEY = f"{AGENT_KEYS}alerts/commands"
"""What a command has last done that is to be told: `{COMMAND: [EVENT]}`."""

MAINTENANCE_KEY = f"{AGENT_KEYS}alerts/maintenance"
"""`{"at": seconds since 1970, "machines": [...]}` while a host is in maintenance."""

ALERTS_TASK = "alerts"

TIMELINE_TASK = "timeline"

COMMANDS_NOTE = "commands"
"""A file in the folder of a standalone server's agent, in place of `COMMANDS_KEY`."""

FENCED_NOTE = "fenced"
"""A file in the agent's folder, as old as its last refusal of a leader. For `restore_command`."""

HANDED_OVER_NOTE = "handed-over"
"""A file beside PostgreSQL's sockets, as old as its last stop in a handover. For the archiver."""

ALERT_NOTES, ALERT_TEST = "alerts.json", "alerts-test"
"""Files in the agent's folder: its copy of the notes, and without etcd the request for a test."""

COMMAND_EVENTS = "alerts-commands"
"""A file beside the notes of a sender without etcd, in place of `COMMAND_EVENTS_KEY`."""
