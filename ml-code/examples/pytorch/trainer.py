"""A tiny GPT-2 with the Trainer of Hugging Face as a train job. Alone, and on a cluster::

python trainer.py
gridctl train trainer.py --name gpt --shards 4 --trainers 2 --rounds 20 --watch
"""

import torch
from common import BATCH, CHARACTERS, CONTEXT, OUTER, RATE, WIDTH, load_text, options, report
from transformers import GPT2Config, GPT2LMHeadModel, Trainer, TrainingArguments, set_seed

import raftgrid
from raftgrid.huggingface import DataParallelCallback, DiLoCoCallback

args = options()
job = raftgrid.init(rounds=20, num_shards=4)  # the numbers count only without a cluster
set_seed(job.seed % 2**32)  # every trainer makes the same first model
sizes = dict(vocab_size=CHARACTERS, n_positions=CONTEXT, n_embd=WIDTH, n_layer=1, n_head=2)
model = GPT2LMHeadModel(GPT2Config(**sizes, bos_token_id=0, eos_token_id=0))
train, test = ([{"input_ids": text, "labels": text} for text in part] for part in load_text())
settings = TrainingArguments(
    per_device_train_batch_size=BATCH,
    max_steps=job.num_rounds * (args.every if args.mode == "diloco" else 1),
    learning_rate=RATE,
    lr_scheduler_type="cosine",
    weight_decay=0.01,
    dataloader_pin_memory=torch.cuda.is_available(),
    disable_tqdm=True,
    report_to="none",
)
trainer = Trainer(model, settings, train_dataset=train, eval_dataset=test)

if args.mode == "diloco":
    trainer.add_callback(DiLoCoCallback(trainer, every=args.every, outer=OUTER, job=job))
else:
    trainer.add_callback(DataParallelCallback(trainer, job=job))

trainer.train()
report(job, trainer.evaluate()["eval_loss"])
