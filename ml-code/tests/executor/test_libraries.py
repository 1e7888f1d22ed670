"""scikit-learn and Optuna on a cluster, while a worker and the leader are killed."""

import os
import threading
import time

import pytest
from dev_cluster import wait_until

pytestmark = pytest.mark.processes


def gated(folder):
    """Returns a function that holds its callers on workers until the file `gate` exists."""

    def hold():
        node = os.environ.get("RAFTGRID_NODE")
        if node is not None:
            (folder / node).touch()
            while not (folder / "gate").exists():
                time.sleep(0.01)

    return hold


@pytest.fixture
def kills(local, tmp_path):
    """Kills worker-1 while it is inside the returned function, and then the leader."""

    def kill():
        wait_until((tmp_path / "worker-1").exists)
        local.kill("worker-1")
        local.kill("leader")
        (tmp_path / "gate").touch()

    threading.Thread(target=kill, daemon=True).start()
    yield gated(tmp_path)
    assert (tmp_path / "gate").exists()


def test_a_grid_search_has_the_scores_of_one_process(kills):
    import joblib
    from sklearn.datasets import load_digits
    from sklearn.model_selection import GridSearchCV
    from sklearn.svm import SVC

    import raftgrid.joblib

    def score(model, x, y):
        kills()
        return model.score(x, y)

    def search():
        found = GridSearchCV(SVC(), {"C": [0.1, 1, 10], "gamma": [1e-4, 1e-3]}, cv=3, scoring=score)
        return found.fit(*load_digits(return_X_y=True)).cv_results_["mean_test_score"].tolist()

    with joblib.parallel_config(backend="raftgrid"):
        scores = search()
        with pytest.raises(ZeroDivisionError):
            joblib.Parallel()(joblib.delayed(divmod)(1, number) for number in range(-20, 20))
    assert scores == search()

    def times():
        with (
            raftgrid.Executor("times") as executor,
            joblib.parallel_config(raftgrid.joblib.Backend(executor)),
        ):
            search()
            return joblib.Parallel()(joblib.delayed(time.time_ns)() for _ in range(400)), len(
                executor.futures()
            )

    assert times() == times()


def test_a_study_gets_each_trial_once(kills, tmp_path):
    import optuna

    import raftgrid.optuna

    def objective(trial):
        x = trial.suggest_float("x", -10, 10)
        with open(tmp_path / "draws", "a") as file:
            print(trial.number, x, file=file)
        kills()
        trial.report(abs(x), 0)
        if trial.number == 7:
            raise optuna.TrialPruned()
        return (x - 2) ** 2 / (trial.number != 8)

    def load():
        sampler = optuna.samplers.TPESampler(seed=1)
        return optuna.create_study(
            study_name="a", storage=raftgrid.optuna.storage(), sampler=sampler, load_if_exists=True
        )

    load().ask()  # as a script leaves it that is killed
    with raftgrid.Executor("study") as executor:
        raftgrid.optuna.optimize(load(), objective, 20, executor, catch=(ZeroDivisionError,))
        with pytest.raises(ValueError, match="can't reach the study"):
            raftgrid.optuna.optimize(optuna.create_study(), objective, 1, executor)
    trials = load().trials
    assert [it.state.name for it in trials] == ["COMPLETE"] * 7 + ["PRUNED", "FAIL"] + [
        "COMPLETE"
    ] * 11
    assert all(
        it.value == (it.params["x"] - 2) ** 2 for it in trials if it.state.name == "COMPLETE"
    )
    draws = (tmp_path / "draws").read_text().splitlines()
    assert len(draws) > len(set(draws)) == len({it.params["x"] for it in trials}) == 20


def test_a_sampler_or_a_trial_stops_a_study(local):
    import optuna

    import raftgrid.optuna

    def values(sampler, objective):
        study = optuna.create_study(storage=raftgrid.optuna.storage(), sampler=sampler)
        raftgrid.optuna.optimize(study, objective, 10, executor)
        return sorted(trial.value for trial in study.trials)

    with raftgrid.Executor(max_workers=1) as executor:
        for sampler in (
            optuna.samplers.GridSampler({"x": [0, 1, 2]}),
            optuna.samplers.BruteForceSampler(),
        ):
            assert values(sampler, lambda trial: trial.suggest_int("x", 0, 2)) == [0, 1, 2]
        assert values(None, lambda trial: trial.study.stop() or 7) == [7]
