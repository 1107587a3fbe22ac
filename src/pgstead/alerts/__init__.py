"""Alerts: somebody is told when something is wrong with a stack, and when it is over.

`news` (pure) decides what is to be told when, `sending` hands it to a command or a webhook, and
`service` is the machine that looks at the stack on the local platform. What is wrong is for
`operations.status` to say; `operations.alerts` is the loop.
"""
