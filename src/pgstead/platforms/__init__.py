"""Platforms that machines run on: this computer, existing hosts, libvirt, OpenStack."""
