"""Sends one message of an alert. The daemon starts it for each attempt (daemon/alerting.py).

    __main__.py    reads the URL and the message from its standard input, and prints why it failed
    receivers.py   JSON to a web server, or text to one of Apprise's services
    chats.py       the JSON that Slack's and Teams' own webhooks take                     (pure)

The URL is a secret. It is in no argument or variable, and its words are hidden in every error.
"""
