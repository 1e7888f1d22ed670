"""`python -m raftgrid.selftest train.py` says whether a script gives equal bits on this machine.

It runs the script twice without a cluster, and compares the first models, the gradients of all
updates, and what the steps push. See docs/how-to/train-on-gpus.md. A script with `Run` or a
callback is killed during its second run, and its files are compared too.
"""
