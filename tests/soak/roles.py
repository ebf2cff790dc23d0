"""The agents of the soak, and the parts that some of them play."""

NAMES = ("ann", "ben", "cyd", "dan", "eve")
MORTAL = NAMES[2:]
"""The others live through the whole run: what they hold is measured from its beginning to its end. Topics keep nothing
on disk, so only the others subscribe to the messages that the ledger follows."""
OWNER, POST = "ann", "eve"
"""Who owns the group, and who keeps the mailbox."""
