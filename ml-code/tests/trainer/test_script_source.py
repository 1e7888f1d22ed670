"""Which scripts the check of the source refuses, and which it must not."""

import ast
import re
import textwrap
from pathlib import Path

import pytest

from raftgrid._script import hooks, lost_variables, own_resume, schedulers

ROOT = Path(__file__).resolve().parents[3]
EPOCHS = """
for epoch in run.epochs(5):
    for batch in run.batches(loader):
        loss = update(batch)
    accuracy = validate(model)
"""
BATCHES = """
for batch in run.batches(loader):
    loss = update(batch)
"""
STOPPER = """
class Stopper:
    def __init__(self):
        self.best = 0
    def __call__(self, value):
        self.done = value < self.best
        self.best = max(self.best, value)
stopper = Stopper()
"""
SAVE_BEST = "if accuracy > best:\n  best = accuracy\n  torch.save(model, 'best.pt')"


def script(before, loop, inside, after=""):
    return f"{before}{loop}{textwrap.indent(inside, '    ')}\n{after}"


def lost(source):
    found = lost_variables.find(ast.parse(source))
    return found and found.variable.name


@pytest.mark.parametrize(
    "name, source",
    [
        ("best", script("best = 0", EPOCHS, SAVE_BEST)),
        ("best", "def main():\n" + textwrap.indent(script("best = 0", EPOCHS, SAVE_BEST), " ")),
        ("best", script("best = 0", EPOCHS, f"{SAVE_BEST}\nrun.state['best'] = best")),
        ("best", script("best = None", EPOCHS, SAVE_BEST.replace("if", "if not best or"))),
        (
            "best",
            script(
                "best = 0\ndef keep(is_best):\n  if is_best:\n    shutil.copyfile(a, b)",
                EPOCHS,
                "is_best = accuracy > best\nbest = max(best, accuracy)\nkeep(is_best)",
            ),
        ),
        (
            "best",
            script(
                "best = 0\ndef test(accuracy):\n  global best\n" + textwrap.indent(SAVE_BEST, "  "),
                EPOCHS,
                "test(accuracy)",
            ),
        ),
        ("s.best", script("s = {'best': 0}", EPOCHS, SAVE_BEST.replace("best", "s['best']", 2))),
        (
            "self.best",
            "class T:\n def __init__(self):\n  self.best = 0\n def fit(self):\n"
            + textwrap.indent(script("", EPOCHS, SAVE_BEST.replace("best", "self.best", 2)), "  "),
        ),
        (
            "kept",
            script(
                "kept = None",
                EPOCHS,
                "if accuracy > run.state['best']:\n  kept = deepcopy(model)",
                "torch.save(kept, 'best.pt')",
            ),
        ),
        (
            "bad",
            script("bad = 0", EPOCHS, "bad = 0 if accuracy else bad + 1\nif bad > 2:\n  break"),
        ),
        ("stopper", script(STOPPER, EPOCHS, "stopper(accuracy)\nif stopper.done:\n  break")),
        ("all", script("all = []", EPOCHS, "all.append(accuracy)", "json.dump(all, file)")),
        ("step", script("step = 0", BATCHES, "step += 1\ngroup['lr'] = rate(step)")),
        ("step", script("step = 0", BATCHES, "step += 1\nif step == 99:\n  break")),
        ("i", "for i, batch in enumerate(run.batches(loader)):\n  if i == 99:\n    break"),
        ("n", "n = 0\nwhile n < 99:\n  for batch in run.batches(loader):\n    n += 1"),
        (
            "total",
            "def train():\n  total = 0\n  for batch in run.batches(loader):\n"
            "    total += update(batch)\n  return total\n"
            "for epoch in run.epochs(3):\n  scheduler.step(train())",
        ),
        ("best", "best = 0\nfor step in job.rounds():\n" + textwrap.indent(SAVE_BEST, " ")),
        ("best", script("best = None", EPOCHS, f"if best is None:\n  best = 0\n{SAVE_BEST}")),
        ("best", script("best = run.state.get('top', 0)", EPOCHS, SAVE_BEST)),
        (
            "best",
            "best = 0\nfor step in job.rounds():\n is_best = accuracy > best\n"
            " best = max(best, accuracy)\n if is_best:\n  np.save('best', w)",
        ),
    ],
)
def test_a_lost_variable_that_decides_a_result_is_found(name, source):
    assert lost(source) == name


def test_a_helper_of_another_file_is_followed():
    helper, _ = ast.parse(STOPPER).body
    source = script("it = tools.Stopper()", EPOCHS, "it(accuracy)\nif it.done:\n  break")
    assert lost_variables.find(ast.parse(source), [helper]).variable.name == "it"


@pytest.mark.parametrize(
    "source",
    [
        script("", EPOCHS, SAVE_BEST.replace("best", "run.state['best']", 2)),
        script("best = run.state.get('best', 0)", EPOCHS, f"{SAVE_BEST}\nrun.state['best'] = best"),
        script("state = run.state", EPOCHS, SAVE_BEST.replace("best", "state['best']", 2)),
        script("best = 0", EPOCHS, "best = max(best, accuracy)", "print(best)"),
        script("accuracy = 0", EPOCHS, "pass", "json.dump(accuracy, file)"),
        script("all = []\nrun.state['all'] = all", EPOCHS, "all.append(1)", "json.dump(all, f)"),
        script(f"{STOPPER}run.declare(it=stopper)", EPOCHS, "stopper(1)\nif stopper.done:\n break"),
        script("n = 0", BATCHES, "n += 1\nif n % 9 == 0:\n  tqdm.write(n)\n  run.record(n=n)"),
        script("n = 0", BATCHES, "n += 1\nif n % 4 == 0:\n  optimizer.step()"),
        script("n = 0", BATCHES, "n += 1\nif loss.isnan():\n  torch.save(n, 'x')\n  raise Error"),
        script("saved = {}", EPOCHS, "saved['model'] = model\ntorch.save(saved, 'last.pt')"),
        script("data = None", EPOCHS, "if data is None:\n  data = load()\nnp.save('x', f(data))"),
        script("run = Run([w])\nw = zeros(1)", BATCHES, "w -= loss", "torch.save(w, 'w.pt')"),
        "for i, batch in enumerate(run.batches(loader)):\n  if i % 10 == 0:\n    print(i)\n"
        "    if args.dry_run:\n      break\nfor i in range(3):\n  save(i)",
        "phase = 0\nfor rate in rates:\n  phase += 1\n  for b in run.batches(loader):\n    pass\n"
        "  torch.save(model, f'{phase}.pt')",
        "best = 0\nfor epoch in range(3):\n" + textwrap.indent(SAVE_BEST, " "),
    ],
)
def test_a_script_that_is_right_after_a_crash_passes(source):
    assert lost(source) is None


@pytest.mark.parametrize(
    "start, is_refused",
    [
        ("start = 0\nif exists('last.pt'):\n  start = saved['epoch'] + 1", True),
        ("start = int(open('epoch.txt').read())", True),
        ("start = run.state.get('done', 0)", True),
        ("start = 1", False),
        ("start = config['first_epoch']", False),
        ("start = 0\nif args.resume:\n  start = saved['epoch']", False),
    ],
)
def test_an_own_resume_is_found_unless_it_needs_an_option(start, is_refused):
    loop = "\nfor epoch in range(start, 9):\n  for batch in run.batches(loader):\n    pass"
    assert (own_resume.find(ast.parse(start + loop)) is not None) == is_refused


@pytest.mark.parametrize(
    "source, has_state",
    [
        ("lr_scheduler.CosineAnnealingLR(optimizer, 9)", True),
        ("StepLR(optimizer, step_size=30)", True),
        ("get_linear_schedule_with_warmup(optimizer, 1, 9)", True),
        ("StepLR(optimizer, step_size=1, gamma=0.7)", False),
        ("ExponentialLR(optimizer, 0.9)", False),
        ("LambdaLR(optimizer, lambda _: rate(run.state['step']))", False),
        ("it = OneCycleLR(optimizer)\nit.load_state_dict(run.state['rates'])", False),
    ],
)
def test_a_scheduler_is_found_if_only_it_knows_its_step(source, has_state):
    assert (schedulers.find(ast.parse(source)) is not None) == has_state


KEEPER = """
class Keeper(Callback):
    def __init__(self):
        self.best = 0
    def on_evaluate(self, args, state, control, metrics):
        if metrics["accuracy"] > self.best:
            self.best = metrics["accuracy"]
            {}
"""
SAVING_KEEPER = KEEPER.format("model.save_pretrained('best')")
PATIENT = """
class Patient(LightningModule):
    best: float = 9
    def on_train_start(self):
        self.waited = 0
    def on_validation_epoch_end(self):
        self.waited = 0 if self.loss < self.best else self.waited + 1
        self.best = min(self.best, self.loss)
        self.trainer.should_stop = self.waited > 3
"""
COLLECTOR = """
class Collector(LightningModule):
    def __init__(self):
        self.rows = []
    def validation_step(self, batch):
        self.rows.append(self(batch))
    def on_validation_epoch_end(self):
        torch.save(self.rows, "rows.pt")
        self.rows.clear()
"""
REPORTER = """
highest = 0
class Reporter(Callback):
    def on_evaluate(self, metrics):
        global highest
        highest = max(highest, metrics["accuracy"])
    def on_train_end(self):
        json.dump(highest, open("result.json", "w"))
"""


@pytest.mark.parametrize(
    "name, source",
    [
        ("self.best", SAVING_KEEPER),
        ("self.best", KEEPER.format("control.should_save = True")),
        ("self.best", SAVING_KEEPER + "    def state_dict(self): return {'other': self.other}"),
        ("self.best", PATIENT),
        ("highest", REPORTER),
        (None, KEEPER.format("print('a new record')")),
        (None, SAVING_KEEPER + "    def state_dict(self): return {'best': self.best}"),
        (None, SAVING_KEEPER + "    def state(self): return {'attributes': vars(self)}"),
        (None, SAVING_KEEPER.replace("self.best", "run.state['best']")),
        (None, SAVING_KEEPER.replace("self.best = 0", "self.register_buffer('best', zero)")),
        (None, SAVING_KEEPER.replace("on_evaluate", "on_test_end")),
        (None, COLLECTOR),
    ],
)
def test_the_hooks_of_a_framework_count_as_a_loop(name, source):
    tree = ast.parse(source)
    found = lost_variables.find_in_hooks(tree, hooks.of_object(tree.body[-1:]))
    assert (found and found.variable.name) == name


def documented_programs():
    for path in (ROOT / "ml-code/examples").rglob("*.py"):
        yield path, path.read_text()
    for path in [ROOT / "README.md", *(ROOT / "docs").rglob("*.md")]:
        for block in re.findall(r"```python\n(.*?)```", path.read_text(), re.DOTALL):
            if re.search(r"\.(batches|epochs|rounds)\(", block):
                yield path, textwrap.dedent(block)


def test_no_example_and_no_program_of_the_docs_is_refused():
    trees = [(path, ast.parse(source)) for path, source in documented_programs()]
    assert len(trees) > 10
    assert [path for path, it in trees if lost_variables.find(it) or own_resume.find(it)] == []
