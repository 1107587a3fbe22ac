"""Machines side by side on Debian and Ubuntu hosts that exist already, reached by SSH."""

from pgstead.platforms.hosts.platform import HostsPlatform

__all__ = ["HostsPlatform"]
