"""Machines side by side on existing hosts, reached by SSH: Debian, or Ubuntu (not tested)."""

from pgstead.platforms.hosts.platform import HostsPlatform

__all__ = ["HostsPlatform"]
