"""The keys of groups, as crates/pure/proto/src/groups.rs describes them."""

from __future__ import annotations

import re


def key_prefix(principal: str) -> str:
    """Returns `groups/GROUP/` for the principal `GROUP/NAME`, or "" for the shared group."""
    group, slash, _ = principal.partition("/")
    return f"groups/{group}/" if slash and group != "shared" else ""


def prefix_of_key(key: str) -> str:
    """Returns the key prefix of the group that owns a key."""
    found = re.match("groups/[^/]+/", key)
    return found[0] if found else ""
