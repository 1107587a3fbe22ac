"""cloud-init: a machine's first boot, as the texts that a NoCloud disk holds.

first = first_boot(machine, access, bindings)
first.user_data, first.meta_data, first.network_config
"""
