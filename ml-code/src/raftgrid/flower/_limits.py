"""Limits and times of Flower runs."""

INLINE_BYTES_MAX = 48 << 10
"""Largest content or state in a key. Larger ones are artifacts. Two fit into one entry of the
log."""
ERROR_CHARACTERS_MAX = 4_096
"""Longest reason in an error reply. The log of the SuperNode has all of it."""
SENDERS_MAX = 16
"""Messages that the ServerApp writes at the same time."""
DIFFERENCES_MAX = 20
"""Differences of a restarted ServerApp that the audit lists."""
LOSSES_MAX = 20
"""Lost states and replies that the audit lists. The ServerApp's log has all."""
SITE_LOG_BYTES_MAX = 16 << 20
"""A larger file with the output of a ClientApp is emptied before the next message."""
SITE_FILES_KEPT_S = 30 * 24 * 3600
"""A SuperNode that starts deletes the files of its user's runs that haven't changed for this
time."""
TASK_CHECK_S = 1.0
"""Pause between two checks whether the other tasks have ended. Messages don't wait for it."""
START_NOTE_S = 15.0
"""After this time, the ServerApp's log names the SuperNodes that have no worker."""
JOB_MESSAGES_MAX = 256
"""The job owns the keys of this many messages. Each message has a second key for its reply."""
