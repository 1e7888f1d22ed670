"""Generated from crates/pure/proto/src/exit_code.rs by generate.sh."""

USAGE = 64
"""The task type is unknown. A retry can't help."""

DATA = 65
"""`task_data` is invalid. A retry can't help."""

NO_INPUT = 66
"""A script, bundle or input doesn't exist. A retry can't help."""

OS = 71
"""This machine failed."""

TRY_AGAIN = 75
"""The control plane or the machine failed, or the program asks for a retry. The task is retried.
That uses up a retry only after several interruptions."""

TIMED_OUT = 124
"""The task ran longer than it may."""

CANNOT_RUN = 126
"""The program exists but can't be run."""

NOT_FOUND = 127
"""The program doesn't exist."""

CANCELLED = 143
"""The task was stopped."""
