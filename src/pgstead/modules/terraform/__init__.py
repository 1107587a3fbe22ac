"""The five Terraform modules that pgstead re-creates, by their names and with their variables.

Their variables are checked here by the modules' own rules and translated into those of pgstead's
modules: nothing else knows them. Only their forms of network interfaces are not special: all
modules take them, and `parts/interfaces.py` translates them.
"""
