"""Alerts that are sent from this computer: by the machine `alerts`, or beside a sentinel.

The rules are in `agent/alerts/`, since the agents send alerts too. `service` is the machine of the
local platform, and `operations.alerting` is the loop.
"""
