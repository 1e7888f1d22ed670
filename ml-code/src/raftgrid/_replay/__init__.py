"""The program behind `gridctl job replay`. It runs a committed step on this machine."""
