"""Checks that the simulators' command lines report failures, and how to replay them."""

import logging
import shlex
import subprocess
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.sim import campaign, runner
from tests.sim.campaign import Target, all_targets, run_campaign
from tests.sim.runner import Batch, Simulator, print_failures, run_each, worker_pool


def fail_seed_7(seeds, profile=None):
    return run_each(lambda seed: Counter(passed=(seed - 7) // (seed - 7)), seeds)


def replay_command(capsys, *module_and_options):
    print_failures(Batch(failures={"1": "error"}), *module_and_options)
    return shlex.split(capsys.readouterr().out.partition("replay: ")[2])


@pytest.fixture
def threads_as_workers(monkeypatch):
    monkeypatch.setattr(runner, "ProcessPoolExecutor", lambda jobs, *_, **__: ThreadPoolExecutor(jobs))


@pytest.fixture
def main(monkeypatch, threads_as_workers):
    monkeypatch.setattr(logging, "disable", lambda: None)
    mutant = SimpleNamespace(name="M1", defect="undetectable", seeds_max=5)
    simulator = Simulator(
        "fake", fail_seed_7, 4, lambda seeds, _: 7 not in seeds, [mutant], lambda _: None, ["a b"]
    )
    return lambda *arguments: simulator.main("", arguments)


def test_a_failing_seed_is_reported_and_the_others_still_run(main, capsys):
    assert main("--seeds", "0:10", "--profile", "a b") == 1
    out = capsys.readouterr().out
    assert "-m fake --profile 'a b' --replay 7\n" in out
    assert "9  passed" in out


@pytest.mark.parametrize(
    ("option", "code"), [("--seeds=0:7", 0), ("--replay=6", 0), ("--replay=7", 1), ("--mutants", 1)]
)
def test_the_exit_code_reflects_the_outcome(main, option, code):
    assert main(option) == code


def test_a_seed_does_not_inherit_the_context_of_the_previous_one():
    world = ContextVar("world", default=None)

    def run_seed(seed):
        inherited = world.get()
        world.set(seed)
        return Counter([inherited])

    assert run_each(run_seed, range(3)).covered == {None: 3}


def test_an_empty_range_of_seeds_is_rejected(main):
    with pytest.raises(SystemExit, match="2"):
        main("--seeds", "5:5")


@pytest.mark.usefixtures("threads_as_workers")
@pytest.mark.parametrize(("duration_s", "batches"), [(0, [1, 1]), (20, [10, 2])])
def test_a_campaign_shares_its_time_and_reports_each_failure_once(monkeypatch, capsys, duration_s, batches):
    elapsed_s = []

    def run_batch(cost_s, seeds):
        elapsed_s.append(cost_s)
        return fail_seed_7(seeds)

    monkeypatch.setattr(campaign, "time", SimpleNamespace(monotonic=lambda: sum(elapsed_s)))
    targets = [Target("fast --mode b", partial(run_batch, 1)), Target("slow", partial(run_batch, 5))]
    with worker_pool(1) as pool:
        assert run_campaign(targets, 3, duration_s, pool, 1) == 1
    assert [elapsed_s.count(1), elapsed_s.count(5)] == batches
    assert capsys.readouterr().out.count("-m fast --mode b --replay 7\n") == 1


@pytest.mark.system
@pytest.mark.parametrize("target", all_targets()[2:], ids=lambda target: target.command)
def test_each_simulator_runs_a_batch_and_accepts_its_replay_command(target, capsys):
    batch = target.run_batch(range(1, 2))
    assert batch.covered
    assert not batch.failures
    with worker_pool(1):
        command = replay_command(capsys, *target.command.split())
    assert subprocess.check_output(command, cwd=Path(__file__).parents[2])


@pytest.mark.system
def test_a_replay_hashes_strings_as_the_workers_did(tmp_path, capsys):
    (tmp_path / "print_hash.py").write_text("print(hash('b0:3181'))")
    with worker_pool(1) as pool:
        workers_hash = pool.submit(hash, "b0:3181").result()
        command = replay_command(capsys, "print_hash")
    assert int(subprocess.check_output(command, cwd=tmp_path)) == workers_hash
