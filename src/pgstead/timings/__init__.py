"""Failover timings: their table, the rules between them, and the longest write outage.

Pure arithmetic on `settings.Settings`, which clusters and modules are both turned into. `table`
has each timing's default, limits and meaning, `rules` what must hold between them, `worst_case`
the outage that each fault costs, `targets` whole sets by name, and `watchdog` what one needs.
"""
