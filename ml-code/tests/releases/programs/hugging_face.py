"""A training with the `Trainer` of Transformers."""

from exact import ROWS, Line, optimizer_of
from stumble import stumble
from transformers import Trainer, TrainerCallback, TrainingArguments

from raftgrid.huggingface import attach


class Stumble(TrainerCallback):
    def on_step_begin(self, args, state, control, **_):
        stumble(state.global_step == 7)


model = Line()
arguments = TrainingArguments(
    "out",
    num_train_epochs=3,
    per_device_train_batch_size=1,
    lr_scheduler_type="constant",
    max_grad_norm=0,
    save_strategy="no",
    report_to=[],
    disable_tqdm=True,
    use_cpu=True,
)
optimizers = (optimizer_of(model), None)
trainer = Trainer(model, arguments, train_dataset=ROWS, optimizers=optimizers, callbacks=[Stumble])
run = attach(trainer, every=2)
trainer.train(resume_from_checkpoint=run.checkpoint)
