"""Measure, grow and fill disks."""
