"""What all trainers have in common: their flags, and the events from which `sync.py` takes its
times."""

import argparse
import json
import os
import time

OUTER_LR = 0.7
OUTER_MOMENTUM = 0.9
"""Those of the paper on DiLoCo."""


def argument_parser():
    """Returns a parser with the flags that all trainers have. `sync.py --help` describes them."""
    parser = argparse.ArgumentParser()
    parser.add_argument(
        "--events", required=True, help="file to which each load and push is appended"
    )
    parser.add_argument("--parameters", type=int, required=True)
    parser.add_argument("--stateless", action="store_true")
    parser.add_argument("--model")
    parser.add_argument("--lora", type=int, default=0)
    parser.add_argument("--bits", type=int, default=32)
    return parser


def peer_arguments():
    """Parses the flags of a trainer that runs without raftgrid."""
    parser = argument_parser()
    parser.add_argument("--shard", type=int, required=True)
    parser.add_argument("--shards", type=int, required=True)
    parser.add_argument("--rounds", type=int, required=True)
    parser.add_argument("--address", required=True, help="of this machine")
    parser.add_argument(
        "--rendezvous", required=True, help="HOST:PORT of gloo's store or torchft's lighthouse"
    )
    return parser.parse_args()


def note(args, event, round, shard, **fields):
    """Records "load" when a step has its model, and "push" before it sends its change."""
    fields.update(event=event, round=round, shard=shard, pid=os.getpid(), at_s=time.monotonic())
    fields["processor_s"] = time.process_time()
    with open(args.events, "a", encoding="utf-8") as file:
        file.write(json.dumps(fields) + "\n")


def note_load(args, job, step):
    """Records the load of a step of raftgrid, and then the SHA-256 of the last model."""
    note(args, "load", step.round, step.shard)
    if step.round == job.num_rounds - 1 and step.shard == 0:
        note(args, "hash", step.round, step.shard, sha256=job.model_sha256)
