"""`python -m raftgrid.gpu_report` trains with kills on this machine's GPUs, and writes a report
without private data. See docs/how-to/train-on-gpus.md."""
