"""The scripts that the parts submit. Each runs in a process of its own."""
