"""Alerts: a message is sent when a stack has a problem, and when the problem is resolved.

`news` (pure) decides what is to be told when, `sending` hands it to a command or a webhook, and
`service` is the machine that looks at the stack on the local platform. What is wrong is for
`operations.status` to say; `operations.alerts` is the loop.
"""
