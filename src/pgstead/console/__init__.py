"""The console in the browser: a server that shows stacks as they change.

`server.py` answers browsers, `board.py` gathers what is known of a stack, `view.py` puts it into
words, and the templates turn that into HTML.
"""
